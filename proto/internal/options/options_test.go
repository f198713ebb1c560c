package options_test

import (
	"net/netip"
	"reflect"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/proto/internal/options"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	raftlogv1 "github.com/pagurus-project/pagurus/proto/raftlog/v1"
)

// fill gives a value of any option's type a distinct content.
func fill(t *testing.T, v reflect.Value, n int) {
	switch {
	case v.Type() == reflect.TypeFor[netip.Addr]():
		v.Set(reflect.ValueOf(netip.AddrFrom4([4]byte{10, 0, 0, byte(n)})))
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		fill(t, v.Index(0), n)
		fill(t, v.Index(1), n+100)
	case v.Kind() == reflect.Struct:
		for f, field := range v.Fields() {
			fill(t, field, n+f.Index[0])
		}
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString(time.Duration(n).String())
	case v.CanInt() || v.CanUint():
		v.Set(reflect.ValueOf(n).Convert(v.Type()))
	default:
		t.Fatalf("no test value for an option of type %v", v.Type())
	}
}

func TestEveryOptionSurvivesBothMessages(t *testing.T) {
	var full migrate.Options
	for f, v := range reflect.ValueOf(&full).Elem().Fields() {
		fill(t, v, f.Index[0]+1)
	}
	for _, empty := range []proto.Message{new(migratev1.Options), new(raftlogv1.Options)} {
		for _, want := range []migrate.Options{{}, full} {
			if got, err := options.Decode(options.Encode(want, proto.Clone(empty))); err != nil || !got.Equal(want) {
				t.Errorf("%T: got %+v, %v; want %+v", empty, got, err, want)
			}
		}
		m, set := options.Encode(full, empty).ProtoReflect(), 0
		m.Range(func(protoreflect.FieldDescriptor, protoreflect.Value) bool { set++; return true })
		if all := m.Descriptor().Fields().Len(); set != all {
			t.Errorf("%T: %d of %d fields have an option", empty, set, all)
		}
	}
}

func TestBadInput(t *testing.T) {
	if o, err := options.Decode(&migratev1.Options{WithAddresses: []string{"10.0.0.1", "host"}}); err == nil {
		t.Errorf("a host name is read as an address: %v", o.WithAddresses)
	}
	if o, err := options.Decode((*raftlogv1.Options)(nil)); err != nil || !o.Equal(migrate.Options{}) {
		t.Errorf("a missing message: %+v, %v", o, err)
	}
	if m := migratev1.NewOptions(migrate.Options{MaxRounds: -1}); m.GetMaxRounds() != 0 {
		t.Errorf("a negative number becomes %d", m.GetMaxRounds())
	}
}
