package mm

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// MemoryPolicies handles on which NUMA nodes memory is taken: for a thread (set_mempolicy(2)), or a mapping (mbind(2)). The
// latter are in force when a mapping is made at the destination, so that its pages get to their places.
var MemoryPolicies = kind.Process{
	Name:    "memory policies",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		for t := range d.Distinct(func(to, from *image.Thread) { to.Policy = from.Policy }) {
			b := d.Batch(t.TID)
			mode, nodes := b.Space(4), b.Space(maxNodes/8)
			get := b.Call(unix.SYS_GET_MEMPOLICY, mode, nodes, maxNodes+1, 0, 0)
			d.Then(func() error {
				_, err := b.Result(get)
				if errors.Is(err, unix.ENOSYS) {
					return nil
				}
				t.Policy.Mode = binary.NativeEndian.Uint32(b.Read(mode, 4))
				t.Policy.Nodes = kind.Uint64s(b.Read(nodes, 8))[0]
				return err
			})
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		checkPolicyModes(c, p)
		report := func(what string, policy image.MemoryPolicy) bool {
			lost := lostNodes(policy)
			if lost {
				c.BlockUnless(c.Consent, migrate.CodeDegraded, "choose a host with these NUMA nodes, or restart the program with another policy (numactl)", "%s is bound to NUMA nodes %#b, some of which the destination lacks", what, policy.Nodes)
			}
			return lost
		}
		for i := range p.Threads {
			report(fmt.Sprintf("memory of thread %d", p.Threads[i].TID), p.Threads[i].Policy)
		}
		for i := range p.Memory.Mappings {
			if m := &p.Memory.Mappings[i]; report(fmt.Sprintf("memory at %#x of process %d", m.Start, p.PID), m.Policy) {
				break // one is enough
			}
		}
	},
}

// AddPolicy adds the call that gives a thread its policy. A shell has the agent's.
func AddPolicy(b *parasite.Batch, t *image.Thread) {
	if nodesHere() != 0 {
		policy := policyHere(t.Policy)
		b.Call(unix.SYS_SET_MEMPOLICY, uintptr(policy.Mode), nodeMask(b, policy), nodeMaskBits)
	}
}

// maxNodes is the most that Linux is built for (NODES_SHIFT, arch/x86/Kconfig). Images know of 64.
const maxNodes = 1 << 10

// readPolicies reads those of mappings.
func readPolicies(d *kind.TreeDump, p procfs.Process, mappings []image.Mapping) error {
	var policies map[uint64]image.MemoryPolicy
	for i := range mappings {
		m := &mappings[i]
		if !MappingsOf(d).flags[p.PID][m.Start].HasPolicy() {
			continue
		}
		if policies == nil {
			var err error
			if policies, err = d.Readers.Flags.Policies(p); err != nil {
				return err
			}
		}
		m.Policy = policies[m.Start]
	}
	return nil
}

// bindMapping gives a fresh mapping its policy.
func bindMapping(ctx context.Context, shell *parasite.Process, m *image.Mapping) error {
	policy := policyHere(m.Policy)
	if policy == (image.MemoryPolicy{}) {
		return nil
	}
	b := shell.First().Batch(ctx)
	b.Call(unix.SYS_MBIND, uintptr(m.Start), uintptr(m.Bytes()), uintptr(policy.Mode), nodeMask(b, policy), nodeMaskBits, 0)
	if policy.Home != 0 {
		b.Call(unix.SYS_SET_MEMPOLICY_HOME_NODE, uintptr(m.Start), uintptr(m.Bytes()), uintptr(policy.Home-1), 0)
	}
	return b.RunAll(ctx)
}

// nodeMaskBits is how many nodes a mask of ours has, and one more, as the kernel wants it.
const nodeMaskBits = 64 + 1

func nodeMask(b *parasite.Batch, policy image.MemoryPolicy) uintptr {
	return b.Bytes(binary.NativeEndian.AppendUint64(nil, policy.Nodes))
}

// nodesHere are the NUMA nodes of this host that have memory; none: a kernel without NUMA.
var nodesHere = sync.OnceValue(func() (nodes uint64) {
	text, err := os.ReadFile("/sys/devices/system/node/has_memory")
	if err != nil {
		return 0
	}
	for _, node := range kind.ParseProcessors(string(text)) {
		nodes |= 1 << node
	}
	return nodes
})

// lostNodes reports a policy with nodes that this host does not have. Relative ones are counted among those that it has.
func lostNodes(policy image.MemoryPolicy) bool {
	return policy.Mode&unix.MPOL_F_RELATIVE_NODES == 0 && policy.Nodes&^nodesHere() != 0 || policy.Home != 0 && nodesHere()&(1<<(policy.Home-1)) == 0
}

// policyHere is what of a policy this host can do; the default if it has none of the nodes.
func policyHere(policy image.MemoryPolicy) image.MemoryPolicy {
	if !lostNodes(policy) {
		return policy
	}
	if policy.Home != 0 && nodesHere()&(1<<(policy.Home-1)) == 0 {
		policy.Home = 0
	}
	if policy.Mode&unix.MPOL_F_RELATIVE_NODES != 0 {
		return policy
	}
	if policy.Nodes &= nodesHere(); policy.Nodes == 0 {
		return image.MemoryPolicy{}
	}
	return policy
}
