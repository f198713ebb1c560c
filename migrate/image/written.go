package image

import (
	"encoding/binary"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A writtenImage is an image as it crosses: a thousand connections have forty options each, of
// which most are the same, so each is written once.
type writtenImage struct {
	*Image
	Options []inet.Option `cbor:"options,omitempty"`
	// Used are the options of each TCP socket among the files, as unsigned varints: their
	// places in Options.
	Used [][]byte `cbor:"used,omitempty"`
	// Same are the files that are still what is in Early, and left out of the others. Unsigned varints say of each how many
	// of the others come between it and the one before, and its number there.
	Same []byte `cbor:"same,omitempty"`
}

// written leaves the image as it is.
func (m *Image) written() *writtenImage {
	short := *m
	w := &writtenImage{Image: &short}
	if len(m.Files) > 0 && !hasTCP(m.Files) {
		return w
	}
	short.Files = nil
	written := optionWriter{places: make(map[optionKey]uint64), lists: make(map[optionList][]byte)}
	between := 0
	for i := range m.Files {
		if number := m.Files[i].Early; number != 0 {
			w.Same = binary.AppendUvarint(binary.AppendUvarint(w.Same, uint64(between)), uint64(number))
			between = 0
			continue
		}
		between++
		f := m.Files[i]
		if f.TCP != nil {
			w.Used = append(w.Used, written.list(f.TCP.Options))
			s := *f.TCP
			s.Options, f.TCP = nil, &s
		}
		if short.Files == nil {
			short.Files = make([]File, 0, len(m.Files)-i)
		}
		short.Files = append(short.Files, f)
	}
	w.Options = written.all
	return w
}

func hasTCP(files []File) bool {
	for i := range files {
		if files[i].TCP != nil || files[i].Early != 0 {
			return true
		}
	}
	return false
}

// An optionWriter writes each option once.
type optionWriter struct {
	all    []inet.Option
	places map[optionKey]uint64
	lists  map[optionList][]byte // that many sockets share, as they were written
}

type optionKey struct {
	level, name int
	value       string
}

// An optionList is where one lies.
type optionList struct {
	first *inet.Option
	n     int
}

// list is a list as it is written.
func (w *optionWriter) list(options []inet.Option) []byte {
	if len(options) == 0 {
		return nil
	}
	at := optionList{&options[0], len(options)}
	used, ok := w.lists[at]
	if ok {
		return used
	}
	for _, o := range options {
		k := optionKey{o.Level, o.Name, string(o.Value)}
		place, ok := w.places[k]
		if !ok {
			place = uint64(len(w.all))
			w.places[k] = place
			w.all = append(w.all, o)
		}
		used = binary.AppendUvarint(used, place)
	}
	w.lists[at] = used
	return used
}

// image gives the sockets their options back, and the files those that came early.
func (w *writtenImage) image(early *Early) (*Image, error) {
	m, used, room := w.Image, w.Used, maxOptions
	known := make(map[string][]inet.Option) // sockets that have the same ones share them
	for i := range m.Files {
		s := m.Files[i].TCP
		if m.Files[i].Early != 0 {
			return nil, invalid("a pre-staged connection is listed among the ordinary files")
		}
		if s == nil {
			continue
		}
		if len(used) == 0 {
			return nil, invalid("a TCP socket has no option list")
		}
		options, ok := known[string(used[0])]
		if !ok {
			if room -= len(used[0]); room < 0 {
				return nil, invalid("more than %d socket options", maxOptions)
			}
		}
		for rest := used[0]; !ok && len(rest) > 0; {
			place, n := binary.Uvarint(rest)
			if n <= 0 || place >= uint64(len(w.Options)) {
				return nil, invalid("file %d refers to socket options that do not exist", i)
			}
			options, rest = append(options, w.Options[place]), rest[n:]
		}
		known[string(used[0])] = options
		s.Options, used = options, used[1:]
	}
	if len(used) > 0 {
		return nil, invalid("options are listed for %d sockets that do not exist", len(used))
	}
	return m, w.fillIn(early)
}

func (w *writtenImage) fillIn(early *Early) error {
	if len(w.Same) == 0 {
		return nil
	}
	if early == nil {
		return invalid("reference to a connection that was not pre-staged")
	}
	others, all := w.Files, make([]File, 0, len(w.Files)+min(len(w.Same)/2, len(early.Connections)))
	taken := make([]bool, len(early.Connections))
	for rest := w.Same; len(rest) > 0; {
		between, n := binary.Uvarint(rest)
		number, k := binary.Uvarint(rest[max(n, 0):])
		if n <= 0 || k <= 0 || between > uint64(len(others)) || number == 0 || number > uint64(len(early.Connections)) {
			return invalid("reference to a connection that was not pre-staged")
		}
		if taken[number-1] {
			return invalid("pre-staged connection %d is used by two files", number)
		}
		taken[number-1], rest = true, rest[n+k:]
		c := &early.Connections[number-1]
		all, others = append(all, others[:between]...), others[between:]
		all = append(all, File{Kind: FileTCP, Flags: c.Flags, Object: None, Pipe: None, Socket: None, TCP: c.TCP, Early: int(number)})
	}
	w.Files = append(all, others...)
	return nil
}
