package delta

import (
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

const budget = 1 << 24

type item struct {
	Flag  bool
	Small int8
	Large uint64
	Text  string
	IDs   [3]uint32
	Data  []byte
}

type sample struct {
	Items []item
	One   *item
	Lists [][]int
	Table map[string]item
}

// patched applies the difference between old and now to a copy of old.
func patched[T any](t rapid.TB, old, now *T) (result *T, patchBytes int) {
	result = new(T)
	for _, to := range []*T{old, now} {
		patch, err := Diff(result, to)
		if err = errors.Join(err, Apply(result, patch, budget)); err != nil {
			t.Fatal(err)
		}
		patchBytes = len(patch)
	}
	return result, patchBytes
}

func TestRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		old, now := rapid.Make[sample]().Draw(t, "old"), rapid.Make[sample]().Draw(t, "now")
		now.Items = append(now.Items, old.Items[rapid.IntRange(0, len(old.Items)).Draw(t, "kept"):]...)
		if got, _ := patched(t, &old, &now); !reflect.DeepEqual(got, &now) {
			t.Fatalf("got %+v", got)
		}
		if got := Equal(&old, &now); got != reflect.DeepEqual(old, now) {
			t.Fatalf("Equal is %v", got)
		}
	})
}

func TestByteBlocks(t *testing.T) {
	sparse := rapid.Custom(func(t *rapid.T) []byte {
		data := make([]byte, rapid.IntRange(1, 5*blockBytes).Draw(t, "length"))
		data[rapid.IntRange(0, len(data)-1).Draw(t, "set")] = 1
		return data
	})
	rapid.Check(t, func(t *rapid.T) {
		old, now := sparse.Draw(t, "old"), sparse.Draw(t, "now")
		if got, _ := patched(t, &old, &now); !slices.Equal(*got, now) {
			t.Fatalf("got %v", *got)
		}
	})
}

func TestSizeFollowsChange(t *testing.T) {
	old := make([]item, 10000)
	for i := range old {
		old[i].Large = uint64(i)
	}
	now := slices.Insert(slices.Clone(old), 5000, item{Text: "new"})
	now[7].Flag = true
	if got, size := patched(t, &old, &now); !reflect.DeepEqual(*got, now) || size > 32 {
		t.Errorf("two changes took %d bytes, or gave another list", size)
	}
}

func TestMatchesCBOR(t *testing.T) {
	type tagged struct {
		Omitted []int `cbor:"omitted,omitempty"`
		Empty   []int
		Address netip.AddrPort
		private int
	}
	address := netip.MustParseAddrPort("[fe80::1%eth0]:80")
	got, _ := patched(t, &tagged{Omitted: []int{1}}, &tagged{[]int{}, []int{}, address, 1})
	if want := (&tagged{Empty: []int{}, Address: address}); !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v, want %#v", got, want)
	}
}

func TestSchemaSeesFields(t *testing.T) {
	if Schema[struct{ A, B int }]() == Schema[struct{ B, A int }]() || Schema[[]*int32]() == Schema[[]*uint32]() {
		t.Error("different types have the same schema")
	}
}

func TestBudget(t *testing.T) {
	patch, _ := Diff(&sample{}, &sample{Items: make([]item, 1000)})
	if err := Apply(&sample{}, patch, 1000); !errors.Is(err, ErrInvalid) {
		t.Errorf("got %v, want ErrInvalid", err)
	}
}

// FuzzApply checks that whatever a patch produces can be encoded again.
func FuzzApply(f *testing.F) {
	seed := rapid.Make[sample]().Example(3)
	patch, _ := Diff(&sample{}, &seed)
	f.Add(patch, patch)
	f.Fuzz(func(t *testing.T, first, second []byte) {
		var v sample
		if Apply(&v, first, 1<<16) != nil || Apply(&v, second, 1<<16) != nil {
			return
		}
		if got, _ := patched(t, &seed, &v); !reflect.DeepEqual(got, &v) {
			t.Errorf("got %+v, want %+v", got, v)
		}
	})
}
