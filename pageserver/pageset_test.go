package pageserver_test

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/pagurus-project/pagurus/pageserver"
)

// TestPageSet compares a set with one that is a map.
func TestPageSet(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		set, model := make(pageserver.PageSet), make(map[pageserver.PageNo]bool)
		// Around the edges of words and chunks, and far away.
		page := rapid.OneOf(rapid.Uint64Range(0, 200), rapid.Uint64Range(4000, 4200), rapid.Uint64Range(1<<35, 1<<35+10))
		ranges := rapid.Custom(func(t *rapid.T) pageserver.Range {
			return pageserver.Range{First: pageserver.PageNo(page.Draw(t, "first")), Pages: rapid.Uint64Range(1, 200).Draw(t, "pages")}
		})
		t.Repeat(map[string]func(*rapid.T){
			"add": func(t *rapid.T) {
				r := ranges.Draw(t, "range")
				set.Add(r)
				for i := range r.Pages {
					model[r.First+pageserver.PageNo(i)] = true
				}
			},
			"remove": func(t *rapid.T) {
				r := ranges.Draw(t, "range")
				set.Remove(r)
				for i := range r.Pages {
					delete(model, r.First+pageserver.PageNo(i))
				}
			},
			"clone": func(*rapid.T) {
				other := set
				set = set.Clone()
				other.Remove(pageserver.Range{Pages: 5000}) // and not from the clone
			},
			"": func(t *rapid.T) {
				if set.Len() != uint64(len(model)) {
					t.Fatalf("%d pages instead of %d", set.Len(), len(model))
				}
				all := slices.AppendSeq(slices.Collect(set.Within(pageserver.Range{Pages: 10_000})), set.Within(pageserver.Range{First: 1 << 35, Pages: 1000}))
				if diff := cmp.Diff(all, slices.Collect(set.All())); diff != "" {
					t.Fatalf("all (-want +got):\n%s", diff)
				}
				r := ranges.Draw(t, "looked at")
				var want []pageserver.Range
				for i := range r.Pages {
					at := r.First + pageserver.PageNo(i)
					switch n := len(want); {
					case !model[at]:
					case n > 0 && want[n-1].First+pageserver.PageNo(want[n-1].Pages) == at:
						want[n-1].Pages++
					default:
						want = append(want, pageserver.Range{First: at, Pages: 1})
					}
				}
				if diff := cmp.Diff(want, slices.Collect(set.Within(r))); diff != "" {
					t.Fatalf("within %v (-want +got):\n%s", r, diff)
				}
				if set.Overlaps(r) != (len(want) > 0) {
					t.Fatalf("overlap with %v is not told", r)
				}
			},
		})
	})
}

// A source can write pages far apart, and drop them again.
func TestPageSetShrinks(t *testing.T) {
	set := make(pageserver.PageSet)
	for n := range pageserver.PageNo(100) {
		r := pageserver.Range{First: n << 20, Pages: 5000}
		set.Add(r)
		set.Remove(r)
	}
	if len(set) > 0 {
		t.Errorf("%d chunks are kept", len(set))
	}
}
