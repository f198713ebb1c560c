package image

import (
	"errors"
	"slices"
)

// A TerminalRelay connects the master of a [Terminal] with the user's terminal on another host.
type TerminalRelay struct {
	Input  Relay `cbor:"input"`
	Output Relay `cbor:"output"`
}

func (t *TerminalRelay) validate() error {
	if t == nil {
		return nil
	}
	if !t.Input.Input || t.Output.Input || !t.Input.Terminal || !t.Output.Terminal {
		return invalid("the streams of a relayed terminal have the wrong type or direction")
	}
	return errors.Join(t.Input.validate(), t.Output.validate())
}

// HasRelayedTerminal reports whether the tree is an interactive program whose user is on another host.
func (m *Image) HasRelayedTerminal() bool {
	return slices.ContainsFunc(m.Terminals, func(t Terminal) bool { return t.Relay != nil })
}

// Relays lists the streams of pipes and terminals that lead to other hosts.
func (m *Image) Relays() (all []*Relay) {
	for i := range m.Pipes {
		if r := m.Pipes[i].Relay; r != nil {
			all = append(all, r)
		}
	}
	for i := range m.Terminals {
		if r := m.Terminals[i].Relay; r != nil {
			all = append(all, &r.Input, &r.Output)
		}
	}
	return all
}
