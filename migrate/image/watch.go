package image

import "strings"

// Inotify is an inotify instance.
type Inotify struct {
	Watches []InotifyWatch `cbor:"watches"`
	Events  []InotifyEvent `cbor:"events,omitempty"` // that the program has not read
	Next    int            `cbor:"next,omitempty"`   // the number of its next watch; 0: that behind the last one
	// Missed says that there were some that are not known. It is told that some were lost.
	Missed bool `cbor:"missed,omitempty"`
}

// InotifyWatch is one watch of an inotify instance.
type InotifyWatch struct {
	Number int    `cbor:"number"`
	Path   string `cbor:"path"`
	Mask   uint32 `cbor:"mask"`
	// Holder replaces Path if the file is unlinked.
	Holder *FileHolder `cbor:"holder,omitempty"`
}

// A FileHolder is a process's reference to a file: its working directory, a mapping, or else a descriptor.
type FileHolder struct {
	Process Index  `cbor:"process"`
	Cwd     bool   `cbor:"cwd,omitempty"`
	Address uint64 `cbor:"address,omitempty"`
	FD      int    `cbor:"fd,omitempty"`
}

// An InotifyEvent is a struct inotify_event.
type InotifyEvent struct {
	Watch  int    `cbor:"watch"`
	Mask   uint32 `cbor:"mask"`
	Cookie uint32 `cbor:"cookie,omitempty"`
	Name   string `cbor:"name,omitempty"`
}

const (
	// InotifyBits are those that the mask of an event can have: IN_ALL_EVENTS, IN_UNMOUNT, IN_Q_OVERFLOW, IN_IGNORED, IN_ISDIR.
	InotifyBits = 0x4000efff
	// MaxInotifyEvents is how many of one instance go along: each takes some tens of microseconds of the freeze.
	MaxInotifyEvents = 4096
)

// Validate checks one.
func (in *Inotify) Validate() error {
	for _, w := range in.Watches {
		if err := validatePath(w.Path); err != nil && w.Holder == nil || w.Number <= 0 {
			return invalid("invalid inotify watch %d on %q", w.Number, w.Path)
		}
	}
	if len(in.Events) > MaxInotifyEvents {
		return invalid("too many inotify events (%d)", len(in.Events))
	}
	for _, e := range in.Events {
		if e.Watch <= 0 || e.Mask&^InotifyBits != 0 || e.Name == "." || e.Name == ".." || strings.ContainsAny(e.Name, "/\x00") {
			return invalid("invalid inotify event %#x for watch %d, name %q", e.Mask, e.Watch, e.Name)
		}
	}
	return nil
}

// Fanotify is a group of fanotify, with the arguments of fanotify_init(2).
type Fanotify struct {
	Flags     uint           `cbor:"flags"`
	FileFlags uint           `cbor:"file_flags"`
	Marks     []FanotifyMark `cbor:"marks"`
}

// A FanotifyMark is what it watches, or ignores, of a file, a mount or a file system (fanotify_mark(2)).
type FanotifyMark struct {
	Path    string `cbor:"path"`
	Flags   uint   `cbor:"flags"`
	Mask    uint64 `cbor:"mask"`
	Ignored uint64 `cbor:"ignored"`
}
