package container

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// hostSpecific are the parts of an OCI configuration that differ between equal containers, or that are compared in another form.
var hostSpecific = settings.Keys(
	`config\.ociVersion`,
	`config\.root\.path`,
	`config\.linux\.cgroupsPath`,
	`config\.linux\.namespaces\[\w+\]\.path`,
	`config\.mounts\[.*\]\.source`,                        // inspect has the sources that the user has chosen
	`config\.mounts\[.*\]\.options\[rw\]`,                 // the default
	`config\.linux\.resources\.(memory|cpu|pids|blockIO)`, // an update does not reach this file; inspect and the cgroup have them
)

// Configuration returns the OCI configuration of a running container, and the limits of its cgroup.
func Configuration(f *sandbox.Found) (settings.Set, error) {
	all := make(settings.Set)
	var config oci.Object
	text, err := os.ReadFile(filepath.Join(f.Bundle, "config.json"))
	if err == nil {
		err = json.Unmarshal(text, &config)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the OCI configuration of %s: %w", f.Name, err)
	}
	if linux := oci.Field[oci.Object](config, "linux"); linux["seccomp"] != nil { // it has hundreds of rules
		profile := make(settings.Set)
		if err := profile.Add("", linux["seccomp"]); err != nil {
			return nil, err
		}
		all.AddSecret("config.linux.seccomp", fmt.Append(nil, profile))
		delete(linux, "seccomp")
		config.Set("linux", linux)
	}
	text, _ = json.Marshal(config)
	if err := all.Add("config", text); err != nil {
		return nil, err
	}
	limited := all["config.linux.resources.pids.limit"]
	all.Delete(hostSpecific)
	return all, addLimits(all, f.PID, limited != "" && limited != "-1")
}

// unlimited has the files of a cgroup that hold limits, each with the content that means none. Runtimes convert
// weights by different formulas, so those are compared as the manager reports them.
var unlimited = map[string]string{
	"memory.max": "max", "memory.high": "max", "memory.low": "0", "memory.min": "0", "memory.swap.max": "max",
	"cpu.max": "max 100000", "cpuset.cpus": "", "cpuset.mems": "", "pids.max": "max",
}

// addLimits adds the limits that the kernel enforces. pids says that the container is configured with a process limit.
func addLimits(all settings.Set, pid int, pids bool) error {
	root, err := freezer.Mount()
	if err != nil {
		return err
	}
	group, err := freezer.Of(root, pid)
	if err != nil {
		return err
	}
	dirs := []string{group.Dir()}
	if filepath.Base(group.Dir()) == "container" { // crun's, below the scope
		dirs = append(dirs, filepath.Dir(group.Dir()))
	}
	for _, dir := range slices.Backward(dirs) {
		for name, none := range unlimited {
			text, err := os.ReadFile(filepath.Join(dir, name))
			if procfs.UnlessGone(err) != nil {
				return err
			}
			if value := strings.TrimSpace(string(text)); value != "" && value != none {
				all["cgroup."+name] = value
			}
		}
	}
	// Without a limit, systemd applies a share of the host's. runc 1.4 takes a limit of 0 as 1.
	if !pids && all["cgroup.pids.max"] != "1" {
		delete(all, "cgroup.pids.max")
	}
	return nil
}

// Settings implements [sandbox.Comparer] for a manager whose configuration is copied as it is.
func (Base) Settings(_ context.Context, f *sandbox.Found, _ *sandbox.Member) (settings.Set, error) {
	return Configuration(f)
}

// Defaults implements [sandbox.Comparer].
func (Base) Defaults() *regexp.Regexp { return nil }

// RefuseSELinux reports a container that has, or would get, an SELinux label on a host.
func RefuseSELinux(name, host string) error {
	return sandbox.Refusef("run it with --security-opt label=disable", "container %s is labelled for SELinux on the %s, which is not supported", name, host)
}

// Hostname matches the settings that a container without a UTS namespace takes from its host.
var Hostname = settings.Keys(`Config\.Hostname|config\.hostname|(Config\.Env|config\.process\.env)\[HOSTNAME\]`)
