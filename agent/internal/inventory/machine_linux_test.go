package inventory

import (
	"math"
	"testing"
)

func TestParseLoadavg(t *testing.T) {
	if load, err := parseLoadavg([]byte("1.25 0.60 0.40 2/700 1234\n")); load != 1.25 || err != nil {
		t.Errorf("got %v, %v", load, err)
	}
	for _, bad := range []string{"", "many", "NaN 0.60 0.40 2/700 1234\n", "-1 0 0", "+Inf"} {
		if load, err := parseLoadavg([]byte(bad)); err == nil {
			t.Errorf("%q was read as %v", bad, load)
		}
	}
}

func FuzzParseLoadavg(f *testing.F) {
	f.Add([]byte("1.25 0.60 0.40 2/700 1234\n"))
	f.Add([]byte("nan"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if load, err := parseLoadavg(data); err == nil && !(load >= 0 && load <= math.MaxUint32) {
			t.Errorf("%q: a load of %v", data, load)
		}
	})
}
