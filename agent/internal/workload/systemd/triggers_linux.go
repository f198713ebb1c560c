package systemd

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// A trigger is a socket, timer or path unit that starts the service, and is active or can be started by the boot or another unit.
//
// Sockets start on the destination before the placeholder, so that systemd passes their descriptors to it and the engine
// can restore into them. Timers and path units start after the commit.
type trigger struct {
	Name, Digest   string
	Active, Enable bool
}

func isSocket(unit string) bool { return strings.HasSuffix(unit, ".socket") }

// sockets returns the active socket units.
func (s *unitSpec) sockets() (units []string) {
	for _, t := range s.Triggers {
		if t.Active && isSocket(t.Name) {
			units = append(units, t.Name)
		}
	}
	return units
}

// localListener matches a Unix socket or FIFO in the property Listen.
var (
	localListener = regexp.MustCompile(`(?m)^([/@].*) \((Stream|Datagram|SequentialPacket|FIFO)\)$`)
	listenerTypes = map[string]int{"Stream": unix.SOCK_STREAM, "Datagram": unix.SOCK_DGRAM, "SequentialPacket": unix.SOCK_SEQPACKET, "FIFO": 0}
)

func (d *description) findTriggers(ctx context.Context) error {
	var local []string
	for _, name := range d.installed.triggersOf(d.unit) {
		p, err := show(ctx, name)
		if err != nil {
			return err
		}
		idle := p.stopped() && !p.enabled() && len(p.related(pullers...))+len(d.installed.starters(name)) == 0
		if idle || p.unavailable() || !slices.Contains(p.related("Triggers"), d.Name) {
			continue
		}
		if p["Transient"] == "yes" {
			d.Block(sandbox.Refusef("stop it with systemctl stop "+migrate.ShellQuote(name), "the transient unit %s would start %s again on the source", name, d.Name))
			continue
		}
		t := trigger{Name: name, Active: !p.stopped()}
		if t.Digest, err = p.digest(); err != nil {
			return err
		}
		if err := d.reviewUnit(p); err != nil {
			return err
		}
		d.spec.Triggers = append(d.spec.Triggers, t)
		for _, m := range localListener.FindAllStringSubmatch(p["Listen"], -1) {
			if t.Active {
				local = append(local, sd.LocalName(listenerTypes[m[2]], m[1]))
			}
		}
	}
	if len(local) == 0 {
		return nil
	}
	d.Provided = make(map[[2]uint64]string)
	return eachListener(func(fd int, name string, id [2]uint64) error {
		if slices.Contains(local, name) {
			d.Provided[id] = name
		}
		return nil
	})
}

// eachListener calls f with a duplicate of each socket and FIFO that systemd holds.
func eachListener(f func(fd int, name string, id [2]uint64) error) error {
	reloading.Lock()
	defer reloading.Unlock()
	links, err := manager.FDLinks()
	for _, l := range links {
		var st unix.Stat_t
		if err != nil || !l.IsSocket() && (!strings.HasPrefix(l.Target, "/") || unix.Stat(l.Path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO) {
			continue
		}
		fd, dupErr := manager.Duplicate(l.FD)
		if errors.Is(dupErr, unix.EBADF) { // closed meanwhile
			continue
		} else if dupErr != nil {
			return dupErr
		}
		name, nameErr := sd.NameOf(fd)
		if err = errors.Join(nameErr, unix.Fstat(fd, &st)); err == nil {
			err = f(fd, name, [2]uint64{st.Dev, st.Ino})
		}
		unix.Close(fd)
	}
	if err != nil {
		return fmt.Errorf("inspecting the sockets of systemd: %w", err)
	}
	return nil
}

// manager is systemd's process.
var manager = procfs.Process{PID: 1}

// checkProvided fails if a Unix socket or FIFO of a socket unit has unread data or waiting clients. The destination's is a new one.
func checkProvided(m *sandbox.Member) error {
	if len(m.Provided) == 0 {
		return nil
	}
	return eachListener(func(fd int, name string, id [2]uint64) error {
		if m.Provided[id] == "" {
			return nil
		}
		ready := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		if _, err := unix.Poll(ready, 0); err != nil || ready[0].Revents&unix.POLLIN == 0 {
			return err
		}
		return sandbox.Refusef("stop its local clients, and try again", "%s has not read everything that is waiting at %s", m.Name, strings.SplitN(name, ":", 3)[2])
	})
}

func checkTriggers(ctx context.Context, service string, spec *unitSpec) error {
	var errs []error
	for _, t := range spec.Triggers {
		if !sandbox.ValidName(t.Name) {
			return fmt.Errorf("%q is not a valid name for a unit", t.Name)
		}
		p, err := show(ctx, t.Name)
		if err == nil && (t.Active || t.Enable) {
			err = p.checkInstalled(t.Name, t.Digest, "")
		}
		if err == nil && t.Active && !spec.Enable && !slices.Contains(p.related("Triggers"), service) {
			err = sandbox.Refusef("add --transfer-boot, or enable the service there", "%s starts %s by an alias, which the destination lacks", t.Name, service)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// startTriggers does not wait, because a trigger that cannot start must not hold up the migration's end.
func startTriggers(ctx context.Context, triggers []trigger) error {
	for _, t := range triggers {
		if t.Active && !isSocket(t.Name) {
			if _, err := Systemctl(ctx, "start", "--no-block", "--", t.Name); err != nil {
				return err
			}
		}
	}
	return nil
}
