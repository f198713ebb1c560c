package sharedfs

import (
	"slices"
)

// A Verdict says whether a directory is shared.
type Verdict int

// The verdicts.
const (
	Unknown  Verdict = iota // no probe was possible
	Pending                 // a probe will decide before anything is copied
	Shared                  // the source saw the probe
	Separate                // it did not
)

// Devices are the device numbers of a directory on the two hosts.
type Devices struct{ Source, Destination uint64 }

// maxProbeBytes bounds the paths of the probes, which must fit into one reply.
const maxProbeBytes = 24 << 10

// Proofs holds the verdicts of one migration. A nil Proofs knows nothing.
type Proofs struct {
	wanted      []string
	wantedBytes int
	closed      bool
	byDirectory map[string]Verdict
	byDevices   map[Devices]Verdict
}

// Want asks for a probe in a directory.
func (p *Proofs) Want(dir string) {
	const nameBytes = 64
	if p != nil && !p.closed && p.wantedBytes < maxProbeBytes && !slices.Contains(p.wanted, dir) {
		p.wanted, p.wantedBytes = append(p.wanted, dir), p.wantedBytes+len(dir)+nameBytes
	}
}

// Verdict returns what is known of a directory. Before Close, it asks for a
// probe. A directory without a probe has the verdict of its pair of devices.
func (p *Proofs) Verdict(dir string, devices Devices) Verdict {
	switch {
	case p == nil:
		return Unknown
	case !p.closed:
		p.Want(dir)
		return Pending
	case p.byDirectory[dir] != Unknown:
		return p.byDirectory[dir]
	}
	return p.byDevices[devices]
}

// Proved reports whether a probe has shown a pair of devices to be shared.
func (p *Proofs) Proved(devices Devices) bool { return p != nil && p.byDevices[devices] == Shared }

// Close ends preflight and returns the directories to probe.
func (p *Proofs) Close() []string {
	if p == nil {
		return nil
	}
	p.closed, p.byDirectory, p.byDevices = true, make(map[string]Verdict), make(map[Devices]Verdict)
	return p.wanted
}

// Record notes the result of a probe, after Close.
func (p *Proofs) Record(dir string, devices Devices, seen bool) {
	v := Separate
	if seen {
		v = Shared
	}
	p.byDirectory[dir] = v
	if before, ok := p.byDevices[devices]; ok && before != v { // bind mounts of different parts
		v = Unknown
	}
	p.byDevices[devices] = v
}
