package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
)

// Operations returns the steps before and after a pod's migration.
func (k Manager) Operations() podop.Mux {
	m := make(podop.Mux)
	podop.Command(m, podop.Ready, k.ready)
	podop.Command(m, podop.Expect, k.expect)
	podop.Query(m, podop.Locate, locate)
	podop.Command(m, podop.Link, link)
	k.addRepointing(m)
	k.addAliases(m)
	k.addRelays(m)
	podop.Query(m, podop.Inspect, k.inspect)
	podop.Query(m, podop.LacksToken, lacksToken)
	podop.Command(m, podop.Close, closeSource)
	podop.Query(m, podop.Unlink, unlink)
	podop.Command(m, podop.End, k.end)
	podop.Command(m, podop.Undo, k.undo)
	return m
}

func (k Manager) expect(_ context.Context, uid string, containers []podop.Container) error {
	running, err := tasks((*task).isSandbox)
	if err != nil {
		return err
	}
	_ = k.SweepPods(func(uid string) bool { // the next arrival tries again
		return slices.ContainsFunc(running, func(t *task) bool { return t.uid() == uid })
	})
	return k.ExpectPod(uid, containers)
}

func (k Manager) inspect(_ context.Context, uid string, _ podop.None) (podop.State, error) {
	f, err1 := fenceOf(uid)
	hosts, err2 := os.Lstat(f.hosts())
	arrived, err3 := k.HasArrived(uid)
	return podop.State{Fenced: err2 == nil && hosts.IsDir(), Departed: f.isSealed(), Arrived: arrived}, errors.Join(err1, procfs.UnlessGone(err2), err3)
}

// locate returns no address for a pod that has ended.
func locate(_ context.Context, uid string, _ podop.None) (podop.Location, error) {
	l := podop.Location{Host: hostnet.Advertised()}
	err := ifRunning(uid, func() error {
		addresses, err := podnet.Addresses()
		if at := slices.IndexFunc(addresses, netip.Addr.Is4); at >= 0 {
			l.Pod = addresses[at]
		}
		return err
	})
	return l, err
}

func link(_ context.Context, uid string, t podop.Tunnel) error {
	var twin int
	pid, err := sandboxOf(uid)
	if err == nil && t.Twin != "" {
		twin, err = sandboxOf(t.Twin)
	}
	if err == nil && t.Source {
		err = mustHaveMigrated(uid, false)
	}
	if err == nil && (t.Source || twin == 0) { // an earlier attempt had another key
		err = sandbox.InNetwork(pid, podnet.Remove)
	}
	if err == nil {
		err = podnet.Create(t, pid, twin)
	}
	if err != nil {
		return err
	}
	return sandbox.InNetwork(pid, func() error { return podnet.Configure(t) })
}

// mustHaveMigrated keeps an operation that is out of order from harming a pod.
func mustHaveMigrated(uid string, want bool) error {
	switch f, err := fenceOf(uid); {
	case err != nil || f.isSealed() == want:
		return err
	case want:
		return errors.New("the pod has not migrated")
	}
	return errMigrated
}

func closeSource(_ context.Context, uid string, _ podop.None) error {
	return ifRunning(uid, func() error {
		if linked, err := podnet.Linked(); !linked {
			return err
		}
		if err := mustHaveMigrated(uid, true); err != nil {
			return err
		}
		return podnet.RefuseNew()
	})
}

func unlink(_ context.Context, uid string, _ podop.None) (lost []podop.Flow, err error) {
	err = ifRunning(uid, func() (err error) {
		if lost, err = podnet.Forwarded(); err != nil {
			return err
		}
		podnet.Reset(lost)
		return podnet.Remove()
	})
	return lost, err
}

func (k Manager) end(_ context.Context, uid string, _ podop.None) error {
	all, err := containersOf(uid)
	if err == nil && len(all) > 0 {
		err = mustHaveMigrated(uid, true)
	}
	if err != nil {
		return err
	}
	for _, t := range all {
		group, failed := t.cgroup()
		if failed == nil {
			failed = cmp.Or(group.Kill(), group.Thaw())
		}
		if !errors.Is(failed, unix.ENODEV) { // containerd has removed the cgroup
			err = errors.Join(err, procfs.UnlessGone(failed))
		}
	}
	return errors.Join(err, k.ForgetPod(uid)) // it may once have been a replacement
}

func (k Manager) undo(_ context.Context, uid string, role podop.Role) error {
	if role.Replacement {
		if all, err := containersOf(uid); err != nil || len(all) > 0 {
			return cmp.Or(err, errors.New("the replacement pod is still running"))
		}
		return k.ForgetPod(uid)
	}
	f, err := fenceOf(uid)
	if err == nil {
		err = f.lift()
	}
	if err != nil {
		return err
	}
	return ifRunning(uid, podnet.Remove)
}
