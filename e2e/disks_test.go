package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// smallDisks has another lab stand in, in which all that daemons write lies on file systems that are soon filled.
func smallDisks(t *testing.T) {
	t.Helper()
	ctx := limit(t, time.Minute)
	anotherLab(ctx, t)
	for _, h := range bed.Lab.Hosts() {
		d := h.Daemon("coordinator")
		if err := d.Stop(ctx); err != nil {
			t.Fatal(err)
		}
		on(ctx, t, h.Name(), "sh", "-ec", `mount -o remount,size=4m /run; mv $0 $0.old; mkdir $0; mount -t tmpfs -o size=24m small $0; cp -a $0.old/. $0`, diskOf(t, h.Name(), "coordinator"))
		if err := d.Start(ctx); err != nil {
			t.Fatal(err)
		}
	}
}

func diskOf(t *testing.T, name, daemon string) string {
	if daemon == "agent" {
		return "/run"
	}
	return filepath.Join(filepath.Dir(host(t, name).Daemon(daemon).Log()), "data")
}

// filled is the trouble of a full disk.
func filled(f *fault, name, daemon string) func() {
	filler := filepath.Join(f.root(name), diskOf(f.t, name, daemon), "filler")
	return f.between(func() error {
		if err := os.WriteFile(filler, make([]byte, 24<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
			return errors.Join(errors.New("the disk is not full"), err)
		}
		return nil
	}, func() error { return os.Remove(filler) })
}

// TestFailingDisk: a server that cannot write its log ends, before the decision as it is. The others decide, and it comes back.
func TestFailingDisk(t *testing.T) {
	testenv.Long(t)
	for _, victim := range []string{leader, follower} {
		t.Run(victim, func(t *testing.T) {
			f := newFault(t, "host-a", "promising")
			f.begin()
			mustServe(t, f.clients, func() {
				f.await("the migration to be held", f.isHeld)
				name, _ := f.whereIs(victim)
				before, err := f.coordinator(name).PID(f.ctx)
				if err != nil {
					t.Fatal(err)
				}
				on(f.ctx, t, name, "prlimit", "--fsize=0", "--pid", fmt.Sprint(before)) // each write fails, with EFBIG
				f.letGo()
				f.await("another one in its place", func() bool {
					now, err := f.coordinator(name).PID(f.ctx)
					return err == nil && now != before
				})
				f.judge([]migrate.State{migrate.StateDone, migrate.StateAborted})
			})
			f.end()
		})
	}
}

// TestFullDisks: when those of all coordinators are, no migration begins, and one that is under way comes to its end.
func TestFullDisks(t *testing.T) {
	testenv.Long(t)
	smallDisks(t)
	f := newFault(t, "host-a", "promised")
	f.begin()
	f.await("the migration to be held", f.isHeld)
	client, err := api.NewClient(api.Config{Socket: bed.Lab.Sockets()[2]})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	// A drain that runs already has nothing to move until the process has arrived.
	if _, err := client.Drain(f.ctx, "host-b", api.DrainRequest{}); err != nil {
		t.Fatal(err)
	}
	var ends []func()
	for _, h := range bed.Lab.Hosts() {
		ends = append(ends, filled(f, h.Name(), "coordinator"))
	}
	pid := 1 << 22
	await := func(what string, full bool) {
		t.Helper()
		if err := testbed.Await(f.ctx, what, func() (bool, error) { // each takes some room
			pid++
			_, err := client.Move(f.ctx, api.MoveRequest{PID: pid, From: "host-c", To: "host-b"})
			if problem, ok := errors.AsType[*api.Error](err); ok && problem.Code == api.CodeDiskFull {
				return full, nil
			}
			return !full, err
		}); err != nil {
			t.Fatal(err, bed.Logs("host-a", "host-b", "host-c"))
		}
	}
	await("migrations to be refused", true)
	f.letGo()
	err = testbed.Await(f.ctx, "the drain to wait", func() (bool, error) {
		d, err := client.DrainOf(f.ctx, "host-b")
		if err == nil && d.Migrations > 0 {
			err = fmt.Errorf("it has begun a migration: %+v", d)
		}
		return strings.Contains(d.Waiting, "coordinator disk is full"), err
	})
	if _, undoErr := client.Undrain(f.ctx, "host-b"); err != nil || undoErr != nil {
		t.Fatal(err, undoErr)
	}
	f.judge([]migrate.State{migrate.StateDone})
	for _, end := range ends {
		end()
	}
	await("migrations to be taken again", false)
	f.end()
	if logs := bed.Logs("host-a", "host-b", "host-c"); strings.Contains(logs, "exiting after a fatal error") || strings.Contains(logs, "aborting migration") {
		t.Error(logs)
	}
}

// TestFullJournal: an agent that cannot write anything any more leaves nobody frozen for that.
func TestFullJournal(t *testing.T) {
	testenv.Long(t)
	smallDisks(t)
	for _, at := range instants[2:6] {
		t.Run(at.point, func(t *testing.T) {
			f := newFault(t, at.held, at.point)
			f.begin(at.flags...)
			f.await("the migration to be held", f.isHeld)
			end := filled(f, at.held, "agent")
			f.letGo()
			ctx, cancel := context.WithTimeout(f.ctx, testenv.Timeout)
			defer cancel()
			if err := testbed.Await(ctx, "the process to go on", func() (bool, error) {
				return show(ctx, t, f.id).State.Final() && !f.frozen(), nil
			}); err != nil {
				t.Fatal(err, bed.Logs("host-a", "host-b"))
			}
			if err := f.clients[0].Ask(); err != nil {
				t.Error(err)
			}
			end()
			f.judge([]migrate.State{migrate.StateAborted})
			f.end()
		})
	}
}
