package firewall

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/nfnetlink"
)

const (
	tablePrefix  = "pagurus-"
	mirrorPrefix = "mirror-"
	// mirrorOffset puts a mirror's chains just behind those of its table.
	mirrorOffset = 1
)

// A Protector makes Pagurus's tables survive both "nft flush ruleset" and the end
// of the process. A flush skips tables that a netlink socket owns.
//
// Since Linux 6.9 an owned table can outlive its socket, and the next Protector
// adopts it. An older kernel deletes it with the socket. There the table stays
// unowned and gets an owned mirror, which receives every change too. After a flush
// the mirror handles the packets until the table is restored from it. A table that
// was created without a Protector is mirrored on any kernel.
type Protector struct {
	persist bool
	except  []string

	mu       sync.Mutex
	socket   *nfnetlink.Socket  // owns the tables; nil after Close
	tables   map[tableID]uint32 // with their flags
	restored []string           // since the last Check
}

var protector atomic.Pointer[Protector]

// Protect protects all of Pagurus's tables, present and future, apart from the
// named ones. A process can have one Protector at a time.
func Protect(except ...string) (*Protector, error) {
	p, err := protect(true, except)
	if errors.Is(err, unix.EOPNOTSUPP) {
		p, err = protect(false, except)
	}
	return p, err
}

func protect(persist bool, except []string) (*Protector, error) {
	socket, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	p := &Protector{persist: persist, except: except, socket: socket}
	var probe transaction
	id := tableID{nftables.TableFamilyINet, tablePrefix + "probe"}
	probe.create(id, p.ownerFlags())
	probe.apply(id, 0, deleteTable)
	if err := probe.commit(socket); err != nil {
		return nil, errors.Join(fmt.Errorf("creating an owned nftables table: %w", err), socket.Close())
	}
	if !protector.CompareAndSwap(nil, p) {
		return nil, errors.Join(errors.New("the nftables tables are already protected"), socket.Close())
	}
	p.sync()
	return p, nil
}

func (p *Protector) ownerFlags() uint32 {
	if p.persist {
		return nftTableFOwner | nftTableFPersist
	}
	return nftTableFOwner
}

// Close ends the protection. The tables stay.
func (p *Protector) Close() error {
	protector.CompareAndSwap(p, nil)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.socket == nil {
		return nil
	}
	socket := p.socket
	p.socket = nil
	return socket.Close()
}

// Check restores flushed tables. It returns the tables that were restored since
// the last call, and the unprotected tables that do not exist.
func (p *Protector) Check() (restored, missing []string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.listLocked(); err != nil {
		return nil, nil, err
	}
	err = p.repairLocked()
	missing = slices.Clone(p.except)
	for id := range p.tables {
		missing = slices.DeleteFunc(missing, func(name string) bool { return name == id.name })
	}
	restored, p.restored = p.restored, nil
	return restored, missing, err
}

func (p *Protector) sync() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.listLocked() == nil {
		_ = p.repairLocked() // Check reports it
	}
}

func (p *Protector) listLocked() error {
	if p.socket == nil {
		return net.ErrClosed
	}
	tables, err := list(p.socket, unix.NFT_MSG_GETTABLE, tableID{}, "")
	if err != nil {
		return fmt.Errorf("listing nftables tables: %w", err)
	}
	p.tables = make(map[tableID]uint32)
	for _, t := range tables {
		p.tables[t.table] = t.number(unix.NFTA_TABLE_FLAGS)
	}
	return nil
}

func (p *Protector) covers(id tableID) bool {
	return strings.HasPrefix(id.name, tablePrefix) && !slices.Contains(p.except, id.name)
}

func (p *Protector) existsLocked(id tableID) bool {
	_, ok := p.tables[id]
	return ok
}

func (id tableID) mirror() tableID { return tableID{id.family, mirrorPrefix + id.name} }

// repairLocked adopts, mirrors or restores each table that needs it.
func (p *Protector) repairLocked() error {
	var errs []error
	changed := false
	for id, flags := range p.tables {
		name, isMirror := strings.CutPrefix(id.name, mirrorPrefix)
		original := tableID{id.family, name}
		var t transaction
		switch {
		case !p.covers(original):
			continue
		case isMirror && !p.existsLocked(original):
			t.create(original, 0)
			t.copy(p.socket, id, original, -mirrorOffset)
		case isMirror, flags&nftTableFOwner != 0, p.existsLocked(id.mirror()):
			continue
		case flags&nftTableFPersist != 0:
			t.create(id, flags|nftTableFOwner)
		default:
			t.create(id.mirror(), nftTableFOwner)
			t.copy(p.socket, id, id.mirror(), mirrorOffset)
		}
		changed = true
		if err := t.commit(p.socket); err != nil {
			errs = append(errs, fmt.Errorf("protecting nftables table %s: %w", name, err))
		} else if isMirror {
			p.restored = append(p.restored, name)
		}
	}
	if changed {
		errs = append(errs, p.listLocked())
	}
	return errors.Join(errs...)
}

func (p *Protector) commit(batches []*Batch) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var failed error
	for {
		if err := p.listLocked(); err != nil {
			return err
		}
		before := len(p.restored)
		_ = p.repairLocked() // Check reports it
		if failed != nil && len(p.restored) == before {
			return failed // not because of a flush
		}
		var t transaction
		for _, b := range batches {
			p.encodeLocked(&t, b)
		}
		if failed = t.commit(p.socket); !errors.Is(failed, unix.ENOENT) {
			return failed
		}
	}
}

func (p *Protector) encodeLocked(t *transaction, b *Batch) {
	id := idOf(b.Table)
	mirrored := p.existsLocked(id.mirror())
	switch {
	case !b.Create || mirrored || p.existsLocked(id):
	case !p.covers(id):
		t.create(id, 0)
	case p.persist:
		t.create(id, p.ownerFlags())
	default:
		t.create(id, 0)
		t.create(id.mirror(), p.ownerFlags())
		mirrored = true
	}
	t.apply(id, 0, b.changes...)
	if mirrored {
		t.apply(id.mirror(), mirrorOffset, b.changes...)
	}
}
