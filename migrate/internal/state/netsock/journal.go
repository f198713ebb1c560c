package netsock

import (
	"encoding/base64"
	"encoding/json"
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/format/persist"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A Connection is a frozen process's TCP socket that has or had a peer. It is stored for an agent that restarts.
type Connection struct {
	_ struct{} `cbor:",toarray"` // there are many
	kind.Place
	Rest *tcprepair.Socket // as much of it as the next step needs
}

func (c Connection) String() string {
	if c.Rest == nil || !c.Rest.Local.IsValid() {
		return fmt.Sprintf("the TCP connection at %v", c.Place)
	}
	return fmt.Sprintf("the TCP connection between %v and %v (%v)", c.Rest.Local, c.Rest.Remote, c.Place)
}

// Connections are one string in JSON, because the freeze may have to journal thousands.
type Connections []Connection

// MarshalJSON implements json.Marshaler. It encodes a socket that neighbours share only once.
func (all Connections) MarshalJSON() ([]byte, error) {
	type encoded struct {
		_ struct{} `cbor:",toarray"`
		kind.Place
		Rest cbor.RawMessage
	}
	list := make([]encoded, len(all))
	for i, c := range all {
		list[i].Place = c.Place
		var err error
		if i > 0 && c.Rest == all[i-1].Rest {
			list[i].Rest = list[i-1].Rest
		} else if list[i].Rest, err = cbor.Marshal(c.Rest); err != nil {
			return nil, err
		}
	}
	data, err := cbor.Marshal(list)
	return append(base64.StdEncoding.AppendEncode([]byte{'"'}, data), '"'), err
}

// UnmarshalJSON implements json.Unmarshaler.
func (all *Connections) UnmarshalJSON(text []byte) error {
	var data []byte
	if err := json.Unmarshal(text, &data); err != nil {
		return err
	}
	return persist.UnmarshalCBOR(data, (*[]Connection)(all))
}

// ToResume lists every descriptor of the image's connections that are not pre-staged, for ResumeConnections.
func ToResume(m *image.Image) Connections { return toResume(m, IsLate) }

// ToHalt is ToResume for only those connections that DumpConnections puts into repair mode.
func ToHalt(d *kind.TreeDump) Connections { return toResume(d.Image, needsHalt(d)) }

// toResume leaves the addresses out of a long list, so that its entries can share their sockets.
func toResume(m *image.Image, halted func(*image.File) bool) Connections {
	var all Connections
	kind.EachPlace(m, func(_ image.Index, h kind.HeldFile) {
		if !halted(h.File) {
			return
		}
		undo := h.TCP.Undo()
		if len(all) >= manyConnections {
			undo = &tcprepair.Socket{State: undo.State, Ended: undo.Ended, Options: undo.Options}
			if last := all[len(all)-1].Rest; !last.Local.IsValid() && last.State == undo.State && last.Ended == undo.Ended && inet.SameOptions(last.Options, undo.Options) {
				undo = last
			}
		}
		all = append(all, Connection{Place: h.Place, Rest: undo})
	})
	return all
}
