package kubernetes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/wait"
)

const (
	// relaysFile is in the directory of a pod that has connections through a former node.
	relaysFile = "relays"
	// A client with leader election has 10 s to renew its lease. These leave it time to reconnect.
	probeEvery, silentFor = time.Second, 4 * time.Second
	// pruneEvery is the number of probes after which closed connections are forgotten.
	pruneEvery = 60
)

// relaysMu serializes read-modify-write updates of those files.
var relaysMu sync.Mutex

func (k Manager) addRelays(m podop.Mux) {
	podop.Query(m, podop.Relays, func(_ context.Context, uid string, _ podop.None) ([]podop.Relay, error) { return k.relays(uid) })
	podop.Command(m, podop.AddRelays, func(ctx context.Context, uid string, more []podop.Relay) error {
		for i, r := range more {
			more[i].Watched = r.Watched || answers(ctx, r.Address)
		}
		_, err := k.updateRelays(uid, more, "")
		return err
	})
	podop.Query(m, podop.Sever, func(_ context.Context, uid, node string) ([]podop.Flow, error) {
		if uid == "" {
			return k.severAll(node)
		}
		return k.updateRelays(uid, nil, node)
	})
}

func (k Manager) relays(uid string) (all []podop.Relay, err error) {
	data, err := os.ReadFile(filepath.Join(k.PodDir(uid), relaysFile))
	if err == nil {
		err = json.Unmarshal(data, &all)
	}
	return all, procfs.UnlessGone(err)
}

// updateRelays adds to a pod's relays and forgets closed connections. It resets and returns those through a node, if one is named.
func (k Manager) updateRelays(uid string, more []podop.Relay, sever string) (reset []podop.Flow, err error) {
	relaysMu.Lock()
	defer relaysMu.Unlock()
	all, err := k.relays(uid)
	if err != nil || len(all)+len(more) == 0 {
		return nil, err
	}
	var kept []podop.Relay
	err = ifRunning(uid, func() error {
		flows, err := podnet.Flows()
		open := make(map[podop.Flow]bool)
		for _, f := range flows {
			open[f] = true
		}
		for _, r := range slices.Concat(all, more) {
			r.Flows = slices.DeleteFunc(r.Flows, func(f podop.Flow) bool { defer delete(open, f); return !open[f] })
			if r.Node == sever {
				reset = append(reset, r.Flows...)
			} else if len(r.Flows) > 0 {
				kept = append(kept, r)
			}
		}
		podnet.Reset(reset)
		return err
	})
	data, unencoded := json.Marshal(kept)
	switch path := filepath.Join(k.PodDir(uid), relaysFile); {
	case err != nil || unencoded != nil:
		return nil, cmp.Or(err, unencoded)
	case len(kept) == 0:
		return reset, procfs.UnlessGone(os.Remove(path))
	default:
		return reset, atomicfile.Write(path, data, 0o600)
	}
}

func (k Manager) eachPod(f func(uid string) error) error {
	pods, err := os.ReadDir(k.PodDir(""))
	err = procfs.UnlessGone(err)
	for _, pod := range pods {
		err = errors.Join(err, f(pod.Name()))
	}
	return err
}

func (k Manager) severAll(node string) (all []podop.Flow, err error) {
	err = k.eachPod(func(uid string) error {
		reset, err := k.updateRelays(uid, nil, node)
		all = append(all, reset...)
		return err
	})
	return all, err
}

// WatchRelays resets the connections through a node that has stopped answering, which would otherwise hang. It returns when ctx ends.
func (k Manager) WatchRelays(ctx context.Context, log *slog.Logger) {
	for round := 1; wait.Sleep(ctx, probeEvery); round++ {
		nodes := make(map[string]netip.Addr)
		_ = k.eachPod(func(uid string) error { // pruning logs the same error, and less often
			all, err := k.relays(uid)
			for _, r := range all {
				if r.Watched {
					nodes[r.Node] = r.Address
				}
			}
			return err
		})
		var probing sync.WaitGroup
		for node, address := range nodes {
			probing.Go(func() {
				if !answers(ctx, address) && ctx.Err() == nil {
					reset, err := k.severAll(node)
					log.Warn("reset the connections of pods through a node that is down", "node", node, "connections", len(reset), "error", err)
				}
			})
		}
		if probing.Wait(); round%pruneEvery != 0 {
			continue
		}
		if _, err := k.severAll(""); err != nil {
			log.Warn("cannot update the relayed connections of pods", "error", err)
		}
	}
}

// answers probes a closed port, which a node's kernel refuses also while its agent restarts.
func answers(ctx context.Context, node netip.Addr) bool {
	for range silentFor / probeEvery {
		began := time.Now()
		conn, err := (&net.Dialer{Timeout: probeEvery}).DialContext(ctx, "tcp", netip.AddrPortFrom(node, podop.TunnelPort).String())
		if err == nil {
			conn.Close()
		}
		if err == nil || errors.Is(err, unix.ECONNREFUSED) {
			return true
		}
		wait.Sleep(ctx, probeEvery-time.Since(began))
	}
	return false
}
