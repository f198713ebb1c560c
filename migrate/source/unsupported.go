package source

import (
	"cmp"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
)

// checkUnsupported refuses programs that use a GPU or a nested sandbox. A full inspection would report each of their many
// descriptors, mappings and namespaces, although the cause and the remedy are the same.
func (m *Migration) checkUnsupported() error {
	for _, pid := range m.pids() {
		p := procfs.Process{PID: pid}
		if device := gpuOf(p); device != "" {
			m.dump.Block(migrate.CodeDescriptor, "disable hardware acceleration in the program, or restart it on the destination",
				"process %d uses a GPU (%s), whose state cannot be migrated", pid, device)
			return m.blocked()
		}
		if how := sandboxOf(p, procfs.Process{PID: cmp.Or(ns.CompanionModel(m.dump, pid), m.processes[0].PID)}); how != "" {
			name, _ := p.Read("comm") // only for the message
			m.dump.Block(migrate.CodeNamespace, "restart the program on the destination, or run it without its sandbox (Chromium: --no-sandbox)",
				"process %d (%s) is in a nested sandbox, as browsers use: it has %s", pid, strings.TrimSpace(string(name)), how)
			return m.blocked()
		}
	}
	return nil
}

// isGPU recognizes the devices of DRM, NVIDIA's driver and AMD's compute driver.
func isGPU(path string) bool {
	return strings.Contains(path, "/dev/dri/") || strings.Contains(path, "/dev/nvidia") || strings.HasSuffix(path, "/dev/kfd")
}

// gpuOf returns a GPU device that a process has open or mapped, or "". A process that has exited has none.
func gpuOf(p procfs.Process) string {
	isDevice := func(link string) bool {
		var st unix.Stat_t
		return unix.Stat(link, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFCHR
	}
	links, _ := p.FDLinks()
	for _, l := range links {
		if isGPU(l.Target) && isDevice(l.Path) {
			return l.Target
		}
	}
	vmas, _ := p.Maps()
	for _, v := range vmas {
		if isGPU(v.Name) && isDevice(p.Path(fmt.Sprintf("map_files/%x-%x", v.Start, v.End))) {
			return v.Name
		}
	}
	return ""
}

// sandboxOf says how a process is confined further than the root of its tree, or returns "".
func sandboxOf(p, root procfs.Process) string {
	differs := func(link string) bool {
		own, err1 := p.Link(link)
		outer, err2 := root.Link(link)
		return err1 == nil && err2 == nil && own != outer
	}
	if differs("ns/user") {
		return "its own user namespace"
	}
	// Chromium's setuid sandbox changes its root to an empty directory of /proc.
	if dir, _ := p.Link("root"); differs("ns/pid") && strings.HasPrefix(dir, "/proc/") {
		return "its own PID namespace and an empty root directory"
	}
	return ""
}
