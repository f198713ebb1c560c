package migrate

import (
	"cmp"
	"slices"
	"strings"
)

// A Class says what a move makes of something.
type Class string

// The classes.
const (
	ClassMoved     Class = "moved"     // it is there as it was
	ClassRecreated Class = "recreated" // it begins anew
	ClassDegraded  Class = "degraded"  // it is there, but otherwise
	ClassLost      Class = "lost"      // the tree goes on without
	ClassBlocker   Class = "blocker"   // the tree does not move with it
)

// Classes are all of them, from the best to the worst.
var Classes = []Class{ClassMoved, ClassRecreated, ClassDegraded, ClassLost, ClassBlocker}

// Class is that of what a warning with this code is about.
func (c Code) Class() Class {
	switch c {
	case CodeCarried, CodeFileUnread:
		return ClassMoved
	case CodeRecreated:
		return ClassRecreated
	case CodeLost, CodeConnections:
		return ClassLost
	}
	return ClassDegraded
}

// An Object is one thing that a tree consists of, as `check` lists it.
type Object struct {
	Class Class  `json:"class"`
	Kind  string `json:"kind"`           // process, thread, memory, mapping, a kind of descriptor, ...; or the code of a finding
	PID   int    `json:"pid,omitempty"`  // at the source; 0: it belongs to the tree as a whole
	FD    *int   `json:"fd,omitempty"`   // of a descriptor
	Name  string `json:"name,omitempty"` // path, address or number
	Why   string `json:"why,omitempty"`  // it has that class
	Hint  string `json:"hint,omitempty"` // what to do about it
	// Subject is what findings about it have as theirs. Descriptors of one open file have the same.
	Subject string `json:"-"`
}

// maxWordsBytes bounds the words of findings that objects repeat: a million of them can have one subject. Further ones have the code.
const maxWordsBytes = 16 << 20

// Classify gives each object the worst class of the findings about it, with the words of the first of these. A finding about none of
// them, as one about the destination, is listed as an object of its own.
func Classify(objects []Object, blockers, warnings []Finding) []Object {
	worst := make(map[string]Object) // by subject, as if its finding were about nothing
	for _, o := range objects {
		worst[o.Subject] = Object{Class: ClassMoved}
	}
	delete(worst, "")
	var own []Object
	for i, f := range slices.Concat(blockers, warnings) {
		said, listed := Object{Class: ClassBlocker, Kind: string(f.Code), Why: f.Detail, Hint: f.Hint}, false
		if i >= len(blockers) {
			said.Class = f.Code.Class()
		}
		for subject := range strings.SplitSeq(f.Subject, ",") {
			before, is := worst[subject]
			if listed = listed || is; is && (before.Why == "" || slices.Index(Classes, said.Class) > slices.Index(Classes, before.Class)) {
				worst[subject] = said
			}
		}
		if !listed {
			own = append(own, said)
		}
	}
	all, words := orEmpty(objects), 0
	for i := range all {
		o, said := &all[i], worst[all[i].Subject]
		o.Class, o.Why, o.Hint = cmp.Or(said.Class, ClassMoved), said.Why, said.Hint
		if words += len(o.Why) + len(o.Hint); words > maxWordsBytes {
			o.Why, o.Hint = said.Kind, ""
		}
	}
	return append(all, own...)
}
