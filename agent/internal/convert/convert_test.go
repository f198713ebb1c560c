package convert

import (
	"math"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Whatever an order asks for, what is taken from it is within bounds, and
// complete.
func FuzzOptionsOf(f *testing.F) {
	for _, o := range []*migratev1.Options{
		{},
		{MaxDowntime: durationpb.New(20 * time.Millisecond), MaxRounds: 7, Compress: "zstd", BandwidthBytes: 1 << 20, Strict: true},
		{MaxDowntime: &durationpb.Duration{Seconds: math.MaxInt64, Nanos: -1}},
		{MaxRounds: math.MaxUint32, Compress: "lzw"},
	} {
		data, err := proto.Marshal(o)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var o migratev1.Options
		if proto.Unmarshal(data, &o) != nil {
			return
		}
		options, err := ParseOptions(&o)
		if err != nil {
			return
		}
		if err := options.Validate(); err != nil || !options.Equal(options.WithDefaults()) || options.MaxDowntime <= 0 || options.MaxRounds <= 0 {
			t.Errorf("%v becomes %+v: %v", &o, options, err)
		}
	})
}
