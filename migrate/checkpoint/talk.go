package checkpoint

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"sync"

	"github.com/pagurus-project/pagurus/migrate"
)

// Word says what a message between migratectl and an agent is.
type Word uint8

// The words, in the order in which they are said:
//
//	migratectl                          agent
//	  │ Order ───────────────────────────▶ │
//	  │ ◀────────────────────────── Report │  again and again
//	  │ ◀──────────── Data (a checkpoint)  │
//	  │ Data (a restore) ────────────────▶ │
//	  │ Kept (a checkpoint) ─────────────▶ │  the file is whole, and on its disk
//	  │ ◀────────────────────────── Report │  the last one: its state is final
//
// Whoever goes before that has given up: what can be undone is.
const (
	WordOrder  Word = 1 // JSON of Order
	WordReport Word = 2 // JSON of migrate.Report
	WordData   Word = 3 // a piece of the file
	WordKept   Word = 4 // nothing
)

// An Order is what migratectl asks for: exactly one of its parts.
type Order struct {
	Checkpoint *Take  `json:"checkpoint,omitempty"`
	Restore    *Bring `json:"restore,omitempty"`
}

// Take asks for a checkpoint of a process tree.
type Take struct {
	PID int `json:"pid"`
	// Stop ends the tree when the file is kept.
	Stop    bool            `json:"stop,omitempty"`
	Options migrate.Options `json:"options"` // Compress is how the file is written; zero: zstd
}

// Bring asks for a restore.
type Bring struct {
	// Accept is as in migrate.Options. The pointer keeps the type comparable.
	Accept        *migrate.Consent `json:"accept,omitzero"`
	AllowDegraded bool             `json:"allow_degraded,omitempty"`
	PIDs          migrate.PIDs     `json:"pids,omitempty"`
	// DropConnections accepts that the copy finds its TCP connections with others reset.
	DropConnections bool `json:"drop_connections,omitempty"`
	// From is the host whose agent has to have written the file; empty: any.
	From string `json:"from,omitempty"`
	// Unverified accepts a file that no agent of this cluster has signed as it is.
	Unverified bool `json:"unverified,omitempty"`
	// IgnoreCPUFeatures is as in migrate.Options, but comma-separated so that Bring stays comparable.
	IgnoreCPUFeatures string `json:"ignore_cpu_features,omitempty"`
}

const (
	talkHead = 5       // bytes: the word, the length of what follows
	maxTalk  = 4 << 20 // bytes of one message
	maxData  = 256 << 10
)

// A Talk is one end of such a conversation. One goroutine at a time may listen, any may speak.
type Talk struct {
	rw io.ReadWriter
	mu sync.Mutex // of writing
}

// NewTalk makes one of a connection.
func NewTalk(rw io.ReadWriter) *Talk { return &Talk{rw: rw} }

// Say sends a word and what belongs to it.
func (t *Talk) Say(w Word, payload []byte) error {
	if len(payload) > maxTalk {
		return fmt.Errorf("a message of %d bytes exceeds the limit of %d", len(payload), maxTalk)
	}
	message := binary.LittleEndian.AppendUint32([]byte{byte(w)}, uint32(len(payload)))
	t.mu.Lock()
	defer t.mu.Unlock()
	_, err := t.rw.Write(append(message, payload...))
	return err
}

// SayJSON sends a word and a document.
func (t *Talk) SayJSON(w Word, document any) error {
	text, err := json.Marshal(document)
	if err != nil {
		return err
	}
	return t.Say(w, text)
}

// Hear returns what the other end says next.
func (t *Talk) Hear() (Word, []byte, error) {
	var head [talkHead]byte
	if _, err := io.ReadFull(t.rw, head[:]); err != nil {
		return 0, nil, err
	}
	size := binary.LittleEndian.Uint32(head[1:])
	if size > maxTalk {
		return 0, nil, fmt.Errorf("a message of %d bytes exceeds the limit of %d", size, maxTalk)
	}
	payload := make([]byte, size)
	_, err := io.ReadFull(t.rw, payload)
	return Word(head[0]), payload, err
}

// HearJSON reads a document that must come next.
func (t *Talk) HearJSON(wanted Word, document any) error {
	payload, err := t.expect(wanted)
	if err != nil {
		return err
	}
	return json.Unmarshal(payload, document)
}

// HearKept returns when the other end has the file.
func (t *Talk) HearKept() error {
	_, err := t.expect(WordKept)
	return err
}

func (t *Talk) expect(wanted Word) ([]byte, error) {
	w, payload, err := t.Hear()
	if err == nil && w != wanted {
		err = fmt.Errorf("unexpected message type %d from the peer, expected %d", w, wanted)
	}
	return payload, err
}

// Data is the file as a stream: what is written to it is said, what is read was heard.
func (t *Talk) Data() io.ReadWriter { return &data{talk: t} }

type data struct {
	talk *Talk
	rest []byte
}

func (d *data) Write(p []byte) (int, error) {
	n := 0
	for n < len(p) {
		piece := p[n:min(len(p), n+maxData)]
		if err := d.talk.Say(WordData, piece); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

func (d *data) Read(p []byte) (int, error) {
	for len(d.rest) == 0 {
		var err error
		if d.rest, err = d.talk.expect(WordData); err != nil {
			return 0, err
		}
	}
	n := copy(p, d.rest)
	d.rest = d.rest[n:]
	return n, nil
}
