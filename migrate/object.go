package migrate

import (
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

// Classify gives each object the worst class of the findings about it, with the words of the first of these. A finding about none of
// them, as one about the destination, is listed as an object of its own.
func Classify(objects []Object, blockers, warnings []Finding) []Object {
	all := orEmpty(objects)
	places := make(map[string][]int)
	for i := range all {
		all[i].Class = ClassMoved
		places[all[i].Subject] = append(places[all[i].Subject], i)
	}
	delete(places, "")
	for i, f := range slices.Concat(blockers, warnings) {
		class := ClassBlocker
		if i >= len(blockers) {
			class = f.Code.Class()
		}
		var about []int
		for subject := range strings.SplitSeq(f.Subject, ",") {
			about = append(about, places[subject]...)
		}
		if about == nil {
			all = append(all, Object{Class: class, Kind: string(f.Code), Why: f.Detail, Hint: f.Hint})
		}
		for _, at := range about {
			if o := &all[at]; o.Why == "" || slices.Index(Classes, class) > slices.Index(Classes, o.Class) {
				o.Class, o.Why, o.Hint = class, f.Detail, f.Hint
			}
		}
	}
	return all
}
