package podman

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
)

// A flagList collects the flags of podman create.
type flagList []string

// add adds a flag for each value that is not empty or zero.
func add[T comparable](l *flagList, name string, values ...T) {
	var zero T
	for _, v := range values {
		if v != zero {
			*l = append(*l, fmt.Sprintf("--%s=%v", name, v))
		}
	}
}

// addMap adds a flag for each entry, as NAME=VALUE.
func addMap(l *flagList, name string, entries map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		add(l, name, key+"="+entries[key])
	}
}

// withoutOurs leaves out the labels that a migration adds.
func withoutOurs(labels map[string]string) map[string]string {
	labels = maps.Clone(labels)
	maps.DeleteFunc(labels, func(name, _ string) bool { return strings.HasPrefix(name, "io.pagurus.") })
	return labels
}

// ownAnnotation is a regular expression for the annotations that Podman derives from other settings.
const ownAnnotation = `io\.container\.manager|io\.kubernetes\.cri-o|io\.podman\.annotations|org\.opencontainers\.image\.stopSignal|org\.systemd\.property\.(KillSignal|TimeoutStopUSec)`

var isOwnAnnotation = settings.Keys(ownAnnotation).MatchString

// resolverFlags adds the published ports and the name resolution of a container with a network namespace of its own.
func (c *inspection) resolverFlags(l *flagList) {
	h := &c.HostConfig
	for _, port := range slices.Sorted(maps.Keys(h.PortBindings)) {
		for _, b := range h.PortBindings[port] {
			if strings.Contains(b.HostIP, ":") {
				b.HostIP = "[" + b.HostIP + "]"
			} else if b.HostIP == "0.0.0.0" && !slices.ContainsFunc(c.Config.CreateCommand, func(word string) bool { return strings.Contains(word, "0.0.0.0:"+b.HostPort) }) {
				b.HostIP = "" // Podman 5 shows that also for a port of both IP versions
			}
			add(l, "publish", strings.TrimPrefix(b.HostIP+":"+b.HostPort+":"+port, ":"))
		}
	}
	add(l, "add-host", h.ExtraHosts...)
	add(l, "dns", h.DNS...)
	add(l, "dns-option", h.DNSOptions...)
	add(l, "dns-search", h.DNSSearch...)
}

// namespaceFlags leaves out the namespaces of a pod, whose mode is a bare joinPrefix.
func (c *inspection) namespaceFlags(l *flagList, config *specs.Spec, network string) {
	h := &c.HostConfig
	if !slices.ContainsFunc(config.Linux.Namespaces, func(n specs.LinuxNamespace) bool { return n.Type == specs.IPCNamespace }) {
		h.IpcMode = "host" // Podman 4.3 shows the default
	}
	for name, mode := range map[string]string{"network": cmp.Or(network, h.NetworkMode), "uts": h.UTSMode, "ipc": h.IpcMode, "cgroupns": h.CgroupMode} {
		if mode != joinPrefix {
			add(l, name, mode)
		}
	}
	own := func(mode string) bool { return mode != "host" && !strings.HasPrefix(mode, joinPrefix) }
	if own(h.UTSMode) {
		add(l, "hostname", c.Config.Hostname)
	}
	if own(h.IpcMode) {
		add(l, "shm-size", h.ShmSize)
	}
	if !strings.HasPrefix(h.NetworkMode, joinPrefix) {
		add(l, "network-alias", c.aliases(network)...)
		add(l, "expose", slices.Sorted(maps.Keys(c.Config.ExposedPorts))...)
		c.resolverFlags(l)
	}
	mounted := func(path string) bool {
		return slices.ContainsFunc(config.Mounts, func(m specs.Mount) bool { return m.Destination == path })
	}
	add(l, "no-hosts", !mounted("/etc/hosts"))
	if h.NetworkMode != "none" && !strings.HasPrefix(h.NetworkMode, joinPrefix) && !mounted("/etc/resolv.conf") {
		add(l, "dns", "none")
	}
	if h.ReadonlyRootfs && !mounted("/var/tmp") {
		*l = append(*l, "--read-only-tmpfs=false")
	}
	addMap(l, "sysctl", config.Linux.Sysctl)
}

// flags returns the flags of podman create that reproduce the container, except for its name, pod and addresses.
func (c *inspection) flags(config *specs.Spec, network string, secrets []secret) []string {
	l, h := &flagList{}, &c.HostConfig
	c.processFlags(l, config, secrets)
	c.healthFlags(l)
	c.resourceFlags(l)
	c.namespaceFlags(l, config, network)
	for name, values := range map[string][]string{"cap-add": h.CapAdd, "cap-drop": h.CapDrop, "security-opt": h.SecurityOpt, "group-add": h.GroupAdd} {
		add(l, name, values...)
	}
	for path, options := range h.Tmpfs {
		add(l, "tmpfs", path+":"+options)
	}
	for _, m := range config.Mounts { // podman kube play adds some that inspect does not show
		implied := h.ReadonlyRootfs || c.Config.SystemdMode || sandbox.Below("/dev", m.Destination) || sandbox.Below("/sys", m.Destination)
		if _, listed := h.Tmpfs[m.Destination]; m.Type == "tmpfs" && !listed && !implied {
			add(l, "tmpfs", m.Destination+":"+strings.Join(m.Options, ","))
		}
	}
	for _, m := range c.Mounts {
		options := slices.DeleteFunc(append(m.Options, m.Mode, m.Propagation, map[bool]string{true: "rw", false: "ro"}[m.RW]), func(o string) bool { return o == "" })
		if m.SubPath != "" {
			add(l, "mount", fmt.Sprintf("type=volume,source=%s,destination=%s,subpath=%s,ro=%t", m.Name, m.Destination, m.SubPath, !m.RW))
		} else {
			add(l, "volume", cmp.Or(m.Name, m.Source)+":"+m.Destination+":"+strings.Join(options, ","))
		}
	}
	for _, d := range h.Devices {
		add(l, "device", d.PathOnHost+":"+d.PathInContainer)
	}
	add(l, "rm", h.AutoRemove)
	add(l, "read-only", h.ReadonlyRootfs)
	add(l, "privileged", h.Privileged)
	add(l, "log-driver", h.LogConfig.Type)
	if path := h.LogConfig.Path; path != "" && !strings.Contains(path, c.ID) {
		add(l, "log-opt", "path="+path)
	}
	if h.LogConfig.Tag != "" {
		add(l, "log-opt", "tag="+h.LogConfig.Tag)
	}
	if size := h.LogConfig.Size; size != "" && size != "0B" && size != "-1B" {
		add(l, "log-opt", "max-size="+size)
	}
	if r := h.RestartPolicy; r.MaximumRetryCount > 0 {
		add(l, "restart", fmt.Sprint(r.Name, ":", r.MaximumRetryCount))
	} else {
		add(l, "restart", r.Name)
	}
	return *l
}

func (c *inspection) processFlags(l *flagList, config *specs.Spec, secrets []secret) {
	// podman inspect joins the words of the entry point, so they come from the OCI configuration.
	entrypoint := config.Process.Args[:max(len(config.Process.Args)-len(c.Config.Cmd), 0)]
	if c.HostConfig.Init {
		entrypoint = entrypoint[slices.Index(entrypoint, "--")+1:]
	}
	encoded, _ := json.Marshal(append([]string{}, entrypoint...))
	*l = append(*l, "--entrypoint="+string(encoded), fmt.Sprint("--stop-timeout=", c.Config.StopTimeout), fmt.Sprint("--systemd=", map[bool]string{true: "always", false: "false"}[c.Config.SystemdMode]))
	add(l, "init", c.HostConfig.Init)
	// podman inspect masks secrets. The destination adds no variables of its own.
	*l = append(*l, "--unsetenv-all", "--http-proxy=false")
	for _, variable := range config.Process.Env {
		if !slices.ContainsFunc(secrets, func(s secret) bool { return strings.HasPrefix(variable, s.variable+"=") }) {
			add(l, "env", variable)
		}
	}
	for _, s := range secrets {
		add(l, "secret", s.name+","+s.options)
	}
	add(l, "tty", c.Config.Tty)
	add(l, "tz", c.Config.Timezone)
	if add(l, "timeout", c.Config.Timeout); c.Config.Passwd != nil && !*c.Config.Passwd {
		*l = append(*l, "--passwd=false")
	}
	add(l, "user", c.Config.User)
	add(l, "workdir", c.Config.WorkingDir)
	add(l, "umask", c.Config.Umask)
	add(l, "interactive", c.Config.OpenStdin)
	add(l, "stop-signal", c.Config.StopSignal)
	addMap(l, "label", withoutOurs(c.Config.Labels))
	annotations := maps.Clone(c.Config.Annotations)
	maps.DeleteFunc(annotations, func(name, _ string) bool { return isOwnAnnotation(name) })
	addMap(l, "annotation", annotations)
}

func (c *inspection) healthFlags(l *flagList) {
	if h := c.Config.StartupHealthCheck; h != nil {
		test, _ := json.Marshal(h.Test)
		add(l, "health-startup-cmd", string(test))
		add(l, "health-startup-interval", h.Interval)
		add(l, "health-startup-timeout", h.Timeout)
		add(l, "health-startup-retries", h.Retries)
		add(l, "health-startup-success", h.Successes)
	}
	// Podman 4 lacks these flags, so their defaults are left out.
	if to := c.Config.HealthLogDestination; to != "local" {
		add(l, "health-log-destination", to)
	}
	if n := c.Config.HealthcheckMaxLogCount; n != nil && *n != 5 {
		*l = append(*l, fmt.Sprint("--health-max-log-count=", *n))
	}
	if n := c.Config.HealthcheckMaxLogSize; n != nil && *n != 500 {
		*l = append(*l, fmt.Sprint("--health-max-log-size=", *n))
	}
	switch h := c.Config.Healthcheck; {
	case h == nil:
	case slices.Equal(h.Test, []string{"NONE"}):
		add(l, "no-healthcheck", true)
	default:
		test, _ := json.Marshal(h.Test)
		add(l, "health-cmd", string(test))
		add(l, "health-interval", h.Interval.String()) // 0s disables the timer
		add(l, "health-timeout", h.Timeout)
		add(l, "health-start-period", h.StartPeriod)
		add(l, "health-retries", h.Retries)
		add(l, "health-on-failure", c.Config.HealthcheckOnFailureAction)
	}
}

var (
	variableName = regexp.MustCompile(`^\w[-\w.]*$`)
	// hostVariable matches the names that configure Podman, its libraries or its helper programs.
	hostVariable = regexp.MustCompile(`^(_|(LD|GCONV|GLIBC|XDG|DBUS|SYSTEMD|BASH|PODMAN|CONMON|CONTAINERS?|STORAGE|REGISTRIES)_|(PATH|LOCPATH|NLSPATH|HOME|TMPDIR|GODEBUG)$)`)
)

// hideVariables takes the values out of --env flags, because every user can read a command line. It returns them as
// the content of an --env-file. A value that does not fit a line is for Podman's own environment, from which --env=NAME copies it.
func hideVariables(all []string) (flags []string, file string, environment []string) {
	var lines []string
	for _, flag := range all {
		variable, isVariable := strings.CutPrefix(flag, "--env=")
		switch name, _, _ := strings.Cut(variable, "="); {
		case !isVariable || !variableName.MatchString(name):
			flags = append(flags, flag)
		case !strings.ContainsAny(variable, "\r\n") && len(variable) < bufio.MaxScanTokenSize:
			lines = append(lines, variable)
		case hostVariable.MatchString(name):
			flags = append(flags, flag)
		default:
			flags, environment = append(flags, "--env="+name), append(environment, variable)
		}
	}
	return flags, strings.Join(lines, "\n"), environment
}

func (c *inspection) resourceFlags(l *flagList) {
	h := &c.HostConfig
	*l = append(*l, fmt.Sprint("--pids-limit=", max(h.PidsLimit, 0))) // see withoutPIDLimit
	add(l, "blkio-weight", h.BlkioWeight)
	addMap(l, "cgroup-conf", h.CgroupConf)
	for name, all := range map[string][]throttle{
		"read-bps": h.BlkioDeviceReadBps, "write-bps": h.BlkioDeviceWriteBps, "read-iops": h.BlkioDeviceReadIOps, "write-iops": h.BlkioDeviceWriteIOps,
	} {
		add(l, "device-"+name, convert.Each(all, func(t throttle) string { return fmt.Sprint(t.Path, ":", t.Rate) })...)
	}
	for name, value := range map[string]int64{
		"memory": h.Memory, "memory-swap": h.MemorySwap, "memory-reservation": h.MemoryReservation,
		"cpu-shares": h.CPUShares, "cpu-period": h.CPUPeriod, "cpu-quota": h.CPUQuota, "oom-score-adj": h.OomScoreAdj,
	} {
		add(l, name, value)
	}
	add(l, "cpuset-cpus", h.CpusetCpus)
	add(l, "cpuset-mems", h.CpusetMems)
	if c.Pod == "" { // otherwise the pod's
		add(l, "cgroup-parent", h.CgroupParent)
	}
	for _, u := range h.Ulimits {
		add(l, "ulimit", fmt.Sprintf("%s=%d:%d", strings.ToLower(strings.TrimPrefix(u.Name, "RLIMIT_")), u.Soft, u.Hard))
	}
}
