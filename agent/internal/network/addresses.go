package network

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

// Devices configures service addresses on the host's network devices.
type Devices interface {
	// Check returns why the host cannot take an address that it does not have, or "".
	Check(p netip.Prefix) (unfit string, err error)
	// Put and Remove may be repeated. Put reports whether the address was missing.
	Put(p netip.Prefix) (put bool, err error)
	Remove(a netip.Addr) error
	// Announce sends a gratuitous ARP or neighbour advertisement.
	Announce(p netip.Prefix) error
	// Silence suppresses ARP/NDP for addresses until Speak is called with the same name, and outlives
	// the process. Speak may be repeated. It is an error to call Silence twice with one name.
	Silence(name string, addresses []netip.Addr) error
	Speak(name string) error
}

// announcePauses separate the announcements of an address. One may be lost, and a switch
// that has just learned of a new link may not forward the first ones.
var announcePauses = []time.Duration{100 * time.Millisecond, 300 * time.Millisecond, time.Second, 2 * time.Second, 4 * time.Second}

// Addresses are the service addresses that the coordinators have given this host, by lists and by the decisions of
// migrations. An index is the position of either in the Raft log. Addresses outlive the agent; only those in the
// journal are ever removed. The journal's file stays when it is empty, so that an old list cannot bring them back.
//
//	Set                         a list: addresses that it lacks are removed
//	Suppress                    the source has frozen a process
//	├─ Keep                     it resumes here, and the addresses are announced again
//	└─ Depart, Unsuppress       it runs elsewhere
//	Arrive, Announce            the destination commits, and announces once the sockets work
//	GiveBack                    the process never ran here after all
type Addresses struct {
	daemon  *daemon.Daemon
	devices Devices
	journal *journal.Journal

	mu        sync.Mutex
	saved     addressFile
	caughtUp  bool                  // this agent has asked for the current index
	announced map[netip.Prefix]bool // by this agent
	withheld  map[netip.Prefix]bool // must not be announced
}

const addressFileName = "addresses.json"

// An addressFile is a stored format.
type addressFile struct {
	Index    uint64         `json:"index"`
	Prefixes []netip.Prefix `json:"prefixes"` // that may be configured
	// Returned were given back. Lists still name them until the coordinator knows that.
	Returned []netip.Prefix `json:"returned,omitempty"`
}

// OpenAddresses reads the journal, and changes nothing.
func OpenAddresses(d *daemon.Daemon, devices Devices, j *journal.Journal) (*Addresses, error) {
	a := &Addresses{daemon: d, devices: devices, journal: j, announced: map[netip.Prefix]bool{}, withheld: map[netip.Prefix]bool{}}
	if err := j.Read(addressFileName, &a.saved); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return a, nil
}

func (a *Addresses) state() addressFile {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.saved
}

// Confirmed reports whether a coordinator has given this host an address since its boot.
func (a *Addresses) Confirmed() bool { return a.state().Index != 0 }

func (a *Addresses) saveLocked(f addressFile) (err error) {
	switch {
	case len(f.Prefixes)+len(f.Returned) == 0 && a.saved.Index == 0:
		return nil // the host has never had any
	case f.Index != a.saved.Index || !slices.Equal(f.Prefixes, a.saved.Prefixes) || !slices.Equal(f.Returned, a.saved.Returned):
		err = a.journal.Write(addressFileName, f)
	}
	if err == nil {
		a.saved = f
	}
	return err
}

// unfit returns why the host cannot take an address, or "".
func (a *Addresses) unfit(p netip.Prefix) (string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if slices.Contains(a.saved.Prefixes, p) {
		return "", nil
	}
	return a.devices.Check(p)
}

// Prepare returns why an address that is new to the cluster cannot be added here, or "". A later list that names it is not outdated.
func (a *Addresses) Prepare(p netip.Prefix) (unfit string, err error) {
	unfit, err = a.unfit(p)
	if real, ok := a.devices.(HostDevices); ok && err == nil && unfit == "" && !slices.Contains(a.state().Prefixes, p) {
		unfit, err = real.conflict(p)
	}
	if err != nil {
		return "", err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return unfit, a.saveLocked(addressFile{a.saved.Index, a.saved.Prefixes, without(a.saved.Returned, []netip.Prefix{p})})
}

// Blockers reports the addresses that cannot migrate to this host.
func (a *Addresses) Blockers(prefixes []netip.Prefix) (all []migrate.Finding, err error) {
	for _, p := range prefixes {
		if unfit, err := a.unfit(p); err != nil {
			return nil, err
		} else if unfit != "" {
			all = append(all, migrate.Findingf(migrate.CodeAddressMissing, "choose a host in the address's subnet",
				"cannot migrate service address %v to %s: %s", p.Addr(), a.daemon.Host, unfit))
		}
	}
	return all, nil
}

// A List is all service addresses of a host at an index. Those that are Moving are kept, but not added.
type List struct {
	Index            uint64
	Prefixes, Moving []netip.Prefix
}

// Set applies a list, and returns the failures by address. Before this agent adds its first address, it asks for the
// current index: a host that has just booted cannot tell that a list is delayed, or comes from a deposed leader.
func (a *Addresses) Set(ctx context.Context, l List, current func(context.Context) (uint64, error)) (map[netip.Addr]error, error) {
	a.mu.Lock()
	confirm := !a.caughtUp && len(without(without(l.Prefixes, l.Moving), a.saved.Prefixes)) > 0
	if confirm {
		a.saved.Index = max(a.saved.Index, l.Index) // so that decisions are saved meanwhile
	}
	a.mu.Unlock()
	if confirm {
		if _, err := a.apply(ctx, List{l.Index, l.Prefixes, l.Prefixes}); err != nil { // removals need not wait
			return nil, err
		}
		index, err := current(ctx)
		for n := 0; err != nil; n++ {
			if !wait.Sleep(ctx, a.daemon.Backoff(n)) {
				return nil, status.Errorf(codes.Unavailable, "checking with a coordinator that the address list is current: %v", err)
			}
			index, err = current(ctx)
		}
		a.mu.Lock()
		a.saved.Index, a.caughtUp = max(a.saved.Index, index), true
		a.mu.Unlock()
	}
	return a.apply(ctx, l)
}

func (a *Addresses) apply(ctx context.Context, l List) (map[netip.Addr]error, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if ctx.Err() != nil { // the sender may have sent another list since
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	if l.Index < a.saved.Index {
		return nil, status.Errorf(codes.FailedPrecondition, "stale address list: log index %d is older than %d", l.Index, a.saved.Index)
	}
	had, returned := a.saved.Prefixes, intersection(a.saved.Returned, l.Prefixes)
	wanted := without(without(l.Prefixes, returned), without(l.Moving, had))
	if err := a.saveLocked(addressFile{l.Index, union(wanted, had), returned}); err != nil {
		return nil, convert.Status(codes.Internal, err)
	}
	failed, left := make(map[netip.Addr]error), slices.Clone(wanted)
	for _, p := range had {
		if slices.ContainsFunc(wanted, func(w netip.Prefix) bool { return w.Addr() == p.Addr() }) {
			continue
		}
		if err := a.removeLocked(p); err != nil {
			failed[p.Addr()], left = err, append(left, p)
		}
	}
	for _, p := range wanted {
		if added, err := a.addLocked(p); err != nil {
			failed[p.Addr()] = err
		} else if !a.withheld[p] && (added || !a.announced[p]) { // an earlier agent may have died before it announced
			a.announceLocked(p)
		}
	}
	return failed, convert.Status(codes.Internal, a.saveLocked(addressFile{l.Index, left, returned}))
}

func without(a, b []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(a), func(p netip.Prefix) bool { return slices.Contains(b, p) })
}

func union(a, b []netip.Prefix) []netip.Prefix {
	all := slices.Clone(a)
	for _, p := range b {
		if !slices.Contains(all, p) {
			all = append(all, p)
		}
	}
	return all
}

func intersection(a, b []netip.Prefix) []netip.Prefix { return without(a, without(a, b)) }

func (a *Addresses) addLocked(p netip.Prefix) (added bool, err error) {
	if added, err = a.devices.Put(p); added {
		a.daemon.Log.Info("service address added", logline.KeyAddress, p.Addr().String())
	}
	return added, err
}

func (a *Addresses) removeLocked(p netip.Prefix) error {
	delete(a.announced, p)
	err := a.devices.Remove(p.Addr())
	if err == nil {
		a.daemon.Log.Info("service address removed", logline.KeyAddress, p.Addr().String())
	}
	return err
}

// ErrNotAdded says that Arrive has added only some of the addresses. The next list tries the others again.
var ErrNotAdded = errors.New("cannot add a service address")

// Arrive adds addresses by a decision, and returns those to announce. An index of 0 leaves the saved one.
// After an error other than ErrNotAdded, it has added none.
func (a *Addresses) Arrive(index uint64, prefixes []netip.Prefix) (added []netip.Prefix, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f := addressFile{max(index, a.saved.Index), union(a.saved.Prefixes, prefixes), without(a.saved.Returned, prefixes)}
	if err := a.saveLocked(f); err != nil {
		if len(f.Prefixes) != len(a.saved.Prefixes) || len(f.Returned) != len(a.saved.Returned) { // an unsaved address could never be removed
			return nil, fmt.Errorf("saving service addresses: %w", err)
		}
		a.daemon.Log.Error("saving the log index", logline.KeyError, err) // no process needs to wait for that
		a.saved = f
	}
	for _, p := range prefixes {
		if _, failed := a.addLocked(p); failed != nil {
			err = errors.Join(err, fmt.Errorf("%w: %w", ErrNotAdded, failed))
		} else {
			added = append(added, p)
		}
	}
	return added, err
}

// Depart removes addresses by a decision.
func (a *Addresses) Depart(index uint64, prefixes []netip.Prefix) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.departLocked(index, prefixes, a.saved.Returned)
}

// GiveBack is like Depart, and also ignores the addresses in lists until one comes without them.
func (a *Addresses) GiveBack(index uint64, prefixes []netip.Prefix) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if index != 0 && index < a.saved.Index { // they may have arrived again since
		return fmt.Errorf("stale command: log index %d is older than %d", index, a.saved.Index)
	}
	return a.departLocked(index, prefixes, union(a.saved.Returned, prefixes))
}

func (a *Addresses) departLocked(index uint64, prefixes, returned []netip.Prefix) (err error) {
	left := a.saved.Prefixes
	for _, p := range intersection(prefixes, left) {
		if failed := a.removeLocked(p); failed != nil {
			err = errors.Join(err, failed)
		} else {
			left = without(left, []netip.Prefix{p})
		}
	}
	return errors.Join(err, a.saveLocked(addressFile{max(index, a.saved.Index), left, returned}))
}

// Suppress stops ARP/NDP for the addresses of a migration.
func (a *Addresses) Suppress(migration string, prefixes []netip.Prefix) error {
	a.Withhold(prefixes)
	var all []netip.Addr
	for _, p := range prefixes {
		all = append(all, p.Addr())
	}
	return a.devices.Silence(migration, all)
}

// Unsuppress undoes Suppress.
func (a *Addresses) Unsuppress(migration string, prefixes []netip.Prefix) error {
	err := a.devices.Speak(migration)
	if err == nil {
		a.Release(prefixes)
	}
	return err
}

// Withhold keeps a list from announcing addresses whose migration is undecided, or whose process does not run yet.
func (a *Addresses) Withhold(prefixes []netip.Prefix) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range prefixes {
		a.withheld[p] = true
	}
}

// Release undoes Withhold.
func (a *Addresses) Release(prefixes []netip.Prefix) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.withheld, func(p netip.Prefix, _ bool) bool { return slices.Contains(prefixes, p) })
}

// Keep undoes Suppress for addresses that stay, and announces them. With an index, it also adds those that a reversed COMMIT has removed.
func (a *Addresses) Keep(migration string, index uint64, prefixes []netip.Prefix) error {
	if err := a.Unsuppress(migration, prefixes); err != nil {
		return err
	}
	if index == 0 {
		prefixes = intersection(prefixes, a.state().Prefixes)
	}
	added, err := a.Arrive(index, prefixes)
	if err != nil { // the process need not wait: usually they are still here, and otherwise the next list adds them
		a.daemon.Log.Error("restoring service addresses", logline.KeyError, err)
	}
	a.Announce(added)
	return nil
}

// Announce announces addresses at once, and a few more times while the host has them.
func (a *Addresses) Announce(prefixes []netip.Prefix) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range prefixes {
		a.announceLocked(p)
	}
}

func (a *Addresses) announceLocked(p netip.Prefix) {
	send := func() {
		if err := a.devices.Announce(p); err != nil {
			a.daemon.Log.Warn("announcing a service address", logline.KeyAddress, p.Addr().String(), logline.KeyError, err)
		}
	}
	a.announced[p] = true
	send()
	a.daemon.Tasks.Go(func() {
		for _, pause := range announcePauses {
			if !wait.Sleep(a.daemon.Alive, pause) {
				return
			}
			a.mu.Lock()
			if a.announced[p] && !a.withheld[p] {
				send()
			}
			a.mu.Unlock()
		}
	})
}
