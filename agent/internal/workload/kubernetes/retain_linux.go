package kubernetes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// retained is the content of [oci.AddressesFile]. It is a stored format.
type retained struct {
	Current netip.Addr   `json:"current"`
	Former  []netip.Addr `json:"former"`
}

// retain lets a pod's present and future containers use former addresses as their own.
func (k Manager) retain(ctx context.Context, uid string, former []netip.Addr) error {
	if slices.ContainsFunc(former, func(a netip.Addr) bool { return !a.Is4() }) {
		return fmt.Errorf("the addresses %v are not all IPv4", former)
	}
	here, err := locate(ctx, uid, podop.None{})
	if err != nil || !here.Pod.IsValid() {
		return err
	}
	r := retained{here.Pod, former}
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return errors.Join(atomicfile.Write(filepath.Join(k.PodDir(uid), oci.AddressesFile), data, 0o600), r.apply(uid))
}

// RetainAgain gives a restarting container its pod's former addresses. An init container may have written one into its configuration.
func RetainAgain(podDir string) error {
	var r retained
	uid := filepath.Base(podDir)
	data, err1 := os.ReadFile(filepath.Join(podDir, oci.AddressesFile))
	here, err2 := locate(context.Background(), uid, podop.None{})
	if err := cmp.Or(err1, err2, json.Unmarshal(data, &r)); err != nil || here.Pod != r.Current { // the aliases end with the sandbox
		return err
	}
	return r.apply(uid)
}

func (r retained) apply(uid string) error {
	containers, err := containersOf(uid)
	for _, t := range containers {
		group, failed := t.cgroup()
		if failed == nil {
			failed = podnet.Retain(group.Dir(), r.Former, r.Current)
		}
		err = errors.Join(err, procfs.UnlessGone(failed))
	}
	return err
}
