package migrate

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestClassify(t *testing.T) {
	got := Classify(
		[]Object{{Kind: "thread"}, {Subject: "a"}, {Subject: "a"}, {Subject: "b"}, {Subject: "c"}},
		[]Finding{{Code: CodeDescriptor, Detail: "stays", Hint: "close it", Subject: "a"}, {Code: CodeMemory, Detail: "too little"}},
		[]Finding{
			{Code: CodeLost, Detail: "less bad", Subject: "a"},
			{Code: CodeRecreated, Detail: "anew", Subject: "b"},
			{Code: CodeLost, Detail: "worse", Subject: "b"},
			{Code: CodeCarried, Detail: "goes along", Subject: "c"},
			{Code: CodeRelayed, Detail: "of nothing that is listed", Subject: "d"},
		})
	want := []Object{
		{Class: ClassMoved, Kind: "thread"},
		{Class: ClassBlocker, Why: "stays", Hint: "close it", Subject: "a"},
		{Class: ClassBlocker, Why: "stays", Hint: "close it", Subject: "a"},
		{Class: ClassLost, Why: "worse", Subject: "b"},
		{Class: ClassMoved, Why: "goes along", Subject: "c"},
		{Class: ClassBlocker, Kind: "destination-memory", Why: "too little"},
		{Class: ClassDegraded, Kind: "relayed", Why: "of nothing that is listed"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

// Neither time nor words grow with the product of what an agent says.
func TestClassifyMany(t *testing.T) {
	const n = 100_000
	all := Classify(slices.Repeat([]Object{{Subject: "a"}}, n), []Finding{{Code: CodeDescriptor, Detail: strings.Repeat("x", 2000), Subject: strings.Repeat("a,", n)}}, nil)
	if first, last := all[0], all[n-1]; len(all) != n || len(first.Why) != 2000 || last.Class != ClassBlocker || last.Why != string(CodeDescriptor) {
		t.Errorf("%d objects, from %.100v to %.100v", len(all), first, last)
	}
}
