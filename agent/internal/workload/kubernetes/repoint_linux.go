package kubernetes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
)

// planFile is in the directory of a replacement while its connections are being repointed.
const planFile = "repointing"

func (k Manager) addRepointing(m podop.Mux) {
	list := func(f func() ([]podop.Flow, error)) func(context.Context, string, podop.None) ([]podop.Flow, error) {
		return func(_ context.Context, uid string, _ podop.None) (flows []podop.Flow, err error) {
			err = ifRunning(uid, func() (err error) { flows, err = f(); return err })
			return flows, err
		}
	}
	podop.Query(m, podop.Flows, list(podnet.Flows))
	podop.Query(m, podop.Forwarded, list(podnet.Forwarded))
	podop.Query(m, podop.Pending, k.pending)
	podop.Query(m, podop.Trace, trace)
	podop.Query(m, podop.Claim, claim)
	podop.Command(m, podop.Save, k.save)
	podop.Command(m, podop.Apply, apply)
	podop.Command(m, podop.Switch, func(_ context.Context, uid string, flows []podop.Flow) error {
		return ifRunning(uid, func() error { return podnet.Switch(flows) })
	})
	podop.Command(m, podop.Reset, func(_ context.Context, uid string, flows []podop.Flow) error {
		return ifRunning(uid, func() error { podnet.Reset(flows); return nil })
	})
	podop.Command(m, podop.Redirect, redirect)
	podop.Command(m, podop.Settle, func(_ context.Context, uid string, changes []podop.Change) error { return podnet.Settle(uid, changes) })
}

func (k Manager) save(_ context.Context, uid string, p podop.Plan) error {
	path := filepath.Join(k.PodDir(uid), planFile)
	if len(p.Batches) == 0 {
		return procfs.UnlessGone(os.Remove(path))
	}
	data, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return atomicfile.Write(path, data, 0o600)
}

func (k Manager) pending(context.Context, string, podop.None) (all []podop.Plan, err error) {
	pods, err := os.ReadDir(k.PodDir(""))
	for _, pod := range pods {
		var p podop.Plan
		data, err := os.ReadFile(filepath.Join(k.PodDir(pod.Name()), planFile))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err := cmp.Or(err, json.Unmarshal(data, &p)); err != nil {
			return nil, fmt.Errorf("reading the repointing plan of pod %s: %w", pod.Name(), err)
		}
		all = append(all, p)
	}
	return all, procfs.UnlessGone(err)
}

func trace(_ context.Context, _ string, r podop.TraceRequest) ([]podop.Traced, error) {
	entries, err1 := podnet.Entries(r.Flows)
	pods, err2 := podAddresses()
	own, err3 := hostnet.LocalAddresses()
	all := convert.Each(entries, func(e conntrack.Entry) podop.Traced {
		return podop.Traced{Entry: e, PeerIsPod: pods[e.WireRemote.Addr()] != 0, PeerIsHost: own.Has(e.WireRemote.Addr())}
	})
	if err := errors.Join(err1, err2, err3); err != nil || !r.New.IsValid() {
		return all, err
	}
	return all, podnet.ChooseRelays(all, r.New)
}

// localAddresses recognizes those of the node and its pods.
func localAddresses() (func(netip.Addr) bool, error) {
	pods, err1 := podAddresses()
	own, err2 := hostnet.LocalAddresses()
	return func(a netip.Addr) bool { return pods[a] != 0 || own.Has(a) }, errors.Join(err1, err2)
}

func claim(_ context.Context, _ string, flows []podop.Flow) ([]conntrack.Entry, error) {
	local, err := localAddresses()
	if err != nil {
		return nil, err
	}
	return podnet.Entries(slices.DeleteFunc(flows, func(f podop.Flow) bool { return !local(f.Remote.Addr()) }))
}

func redirect(_ context.Context, _ string, r podop.Redirection) error {
	local, err := localAddresses()
	if err != nil {
		return err
	}
	return podnet.Redirect(r, local)
}

func apply(_ context.Context, uid string, changes []podop.Change) error {
	pods, err := podAddresses()
	if err != nil {
		return err
	}
	peers := make(map[int][]netip.Addr) // as the sockets of each local pod know them
	note := func(pod, peer netip.AddrPort) {
		if pid := pods[pod.Addr()]; pid != 0 && !slices.Contains(peers[pid], peer.Addr()) {
			peers[pid] = append(peers[pid], peer.Addr())
		}
	}
	for _, c := range changes {
		if e := c.New; e != nil && e.Translated() {
			note(e.Local, e.Remote)
			note(e.WireRemote, e.WireLocal)
		}
	}
	for pid, addresses := range peers {
		if err := sandbox.InNetwork(pid, func() error { return podnet.RouteThroughNode(addresses) }); procfs.UnlessGone(err) != nil {
			return err
		}
	}
	return podnet.Apply(uid, changes)
}
