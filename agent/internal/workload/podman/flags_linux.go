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
	"time"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// inspection is the part of podman inspect from which a container is created again.
type inspection struct {
	ID, Name, Image, ImageName, Pod string
	State                           struct {
		Pid    int
		Paused bool
	}
	Mounts []struct {
		Type, Name, Source, Destination, Driver, Mode, Propagation string
		Options                                                    []string
		RW                                                         bool
	}
	NetworkSettings struct {
		Networks map[string]oci.Object
	}
	Config struct {
		Hostname, User, WorkingDir, Umask, HealthcheckOnFailureAction string
		Env, Cmd, CreateCommand                                       []string
		Labels                                                        map[string]string
		OpenStdin, SystemdMode                                        bool
		StopSignal                                                    any // a number or a name
		StopTimeout                                                   int
		Healthcheck                                                   *struct {
			Test                           []string
			Interval, Timeout, StartPeriod time.Duration
			Retries                        int
		}
	}
	HostConfig struct {
		NetworkMode, IpcMode, UTSMode, CgroupMode, CgroupParent, CpusetCpus, CpusetMems                        string
		CapAdd, CapDrop, SecurityOpt, GroupAdd, ExtraHosts, DNS, DNSOptions, DNSSearch                         []string
		AutoRemove, ReadonlyRootfs, Privileged, Init                                                           bool
		ShmSize, Memory, MemorySwap, MemoryReservation, CPUShares, CPUPeriod, CPUQuota, PidsLimit, OomScoreAdj int64
		Tmpfs                                                                                                  map[string]string
		PortBindings                                                                                           map[string][]struct{ HostIP, HostPort string }
		LogConfig                                                                                              struct{ Type, Tag, Size string }
		Devices                                                                                                []struct{ PathOnHost, PathInContainer string }
		RestartPolicy                                                                                          struct {
			Name              string
			MaximumRetryCount int
		}
		Ulimits []struct {
			Name       string
			Soft, Hard int64
		}
	}

	raw oci.Object
}

func (c *inspection) supported() error {
	switch unit := c.Config.Labels["PODMAN_SYSTEMD_UNIT"]; {
	case c.State.Paused:
		return container.RefusePaused(c.Name, "podman unpause")
	case c.Pod != "":
		return sandbox.Refusef("run it outside a pod", "container %s belongs to a pod, which is not supported", c.Name)
	case unit != "":
		return sandbox.Refusef("run it with a Podman restart policy instead", "container %s would be restarted on the source by %s", c.Name, unit)
	case c.Image == "":
		return sandbox.Refusef("run it from an image", "container %s has no image (--rootfs)", c.Name)
	case !slices.Contains([]string{"bridge", "host", "none"}, c.HostConfig.NetworkMode):
		return sandbox.Refusef("use the host's network, a bridge or macvlan", "container %s has the unsupported network mode %s", c.Name, c.HostConfig.NetworkMode)
	}
	return nil
}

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

// flags returns the flags of podman create that reproduce the container, except for its name and address.
func (c *inspection) flags(config *specs.Spec, network string) []string {
	l, h := &flagList{}, &c.HostConfig
	c.processFlags(l, config)
	c.resourceFlags(l)
	add(l, "network", cmp.Or(network, h.NetworkMode))
	for _, alias := range oci.Field[[]string](c.NetworkSettings.Networks[network], "Aliases") {
		if alias != fmt.Sprintf("%.12s", c.ID) { // Podman adds the short ID itself
			add(l, "network-alias", alias)
		}
	}
	for _, port := range slices.Sorted(maps.Keys(h.PortBindings)) {
		for _, b := range h.PortBindings[port] {
			if strings.Contains(b.HostIP, ":") {
				b.HostIP = "[" + b.HostIP + "]"
			}
			add(l, "publish", strings.TrimPrefix(b.HostIP+":"+b.HostPort+":"+port, ":"))
		}
	}
	for name, values := range map[string][]string{
		"cap-add": h.CapAdd, "cap-drop": h.CapDrop, "security-opt": h.SecurityOpt, "group-add": h.GroupAdd,
		"add-host": h.ExtraHosts, "dns": h.DNS, "dns-option": h.DNSOptions, "dns-search": h.DNSSearch,
	} {
		add(l, name, values...)
	}
	for name, value := range config.Linux.Sysctl {
		add(l, "sysctl", name+"="+value)
	}
	for path, options := range h.Tmpfs {
		add(l, "tmpfs", path+":"+options)
	}
	for _, m := range c.Mounts {
		options := slices.DeleteFunc(append(m.Options, m.Mode, m.Propagation, map[bool]string{true: "rw", false: "ro"}[m.RW]), func(o string) bool { return o == "" })
		add(l, "volume", cmp.Or(m.Name, m.Source)+":"+m.Destination+":"+strings.Join(options, ","))
	}
	for _, d := range h.Devices {
		add(l, "device", d.PathOnHost+":"+d.PathInContainer)
	}
	if add(l, "uts", h.UTSMode); h.UTSMode != "host" {
		add(l, "hostname", c.Config.Hostname)
	}
	if add(l, "ipc", h.IpcMode); h.IpcMode != "host" {
		add(l, "shm-size", h.ShmSize)
	}
	add(l, "cgroupns", h.CgroupMode)
	add(l, "rm", h.AutoRemove)
	add(l, "read-only", h.ReadonlyRootfs)
	add(l, "privileged", h.Privileged)
	add(l, "log-driver", h.LogConfig.Type)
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

func (c *inspection) processFlags(l *flagList, config *specs.Spec) {
	// podman inspect joins the words of the entry point, so they come from the OCI configuration.
	entrypoint := config.Process.Args[:max(len(config.Process.Args)-len(c.Config.Cmd), 0)]
	if c.HostConfig.Init {
		entrypoint = entrypoint[slices.Index(entrypoint, "--")+1:]
	}
	var encoded []byte
	if len(entrypoint) > 0 {
		encoded, _ = json.Marshal(entrypoint)
	}
	*l = append(*l, "--entrypoint="+string(encoded), fmt.Sprint("--stop-timeout=", c.Config.StopTimeout), fmt.Sprint("--systemd=", map[bool]string{true: "always", false: "false"}[c.Config.SystemdMode]))
	add(l, "init", c.HostConfig.Init)
	add(l, "env", c.Config.Env...)
	add(l, "user", c.Config.User)
	add(l, "workdir", c.Config.WorkingDir)
	add(l, "umask", c.Config.Umask)
	add(l, "interactive", c.Config.OpenStdin)
	add(l, "stop-signal", c.Config.StopSignal)
	for name, value := range c.Config.Labels {
		if name != container.MigrationLabel {
			add(l, "label", name+"="+value)
		}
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
	*l = append(*l, fmt.Sprint("--pids-limit=", h.PidsLimit))
	for name, value := range map[string]int64{
		"memory": h.Memory, "memory-swap": h.MemorySwap, "memory-reservation": h.MemoryReservation,
		"cpu-shares": h.CPUShares, "cpu-period": h.CPUPeriod, "cpu-quota": h.CPUQuota, "oom-score-adj": h.OomScoreAdj,
	} {
		add(l, name, value)
	}
	add(l, "cpuset-cpus", h.CpusetCpus)
	add(l, "cpuset-mems", h.CpusetMems)
	add(l, "cgroup-parent", h.CgroupParent)
	for _, u := range h.Ulimits {
		add(l, "ulimit", fmt.Sprintf("%s=%d:%d", strings.ToLower(strings.TrimPrefix(u.Name, "RLIMIT_")), u.Soft, u.Hard))
	}
}

// varying are the settings that differ between equal containers, or that flags copies exactly.
var varying = []string{
	"Config.CreateCommand", "Config.Annotations", "Config.Image", "Config.Labels", "Config.Env", "Config.AttachStdin", "Config.AttachStdout",
	"Config.AttachStderr", "Config.StdinOnce", "HostConfig.Annotations", "HostConfig.LogConfig", "HostConfig.ContainerIDFile", "HostConfig.Binds",
	"HostConfig.PublishAllPorts", "HostConfig.VolumesFrom", "HostConfig.Tmpfs", "HostConfig.CapAdd", "HostConfig.CapDrop",
}

// settings returns all other settings as JSON, including those that this file does not know.
func (c *inspection) settings() map[string]string {
	all := make(map[string]string)
	note := func(key string, raw json.RawMessage) {
		var value any
		_ = json.Unmarshal(raw, &value)
		if list, ok := value.([]any); ok && key != "Config.Cmd" && key != "Config.Entrypoint" {
			slices.SortFunc(list, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		}
		if text, _ := json.Marshal(value); !slices.Contains(varying, key) && !slices.Contains([]string{"null", `""`, "[]", "{}", "0", "false"}, string(text)) {
			all[key] = string(text)
		}
	}
	for _, section := range []string{"Config", "HostConfig"} {
		for key, value := range oci.Field[oci.Object](c.raw, section) {
			note(section+"."+key, value)
		}
	}
	for _, key := range []string{"EffectiveCaps", "BoundingCaps", "AppArmorProfile"} {
		note(key, c.raw[key])
	}
	if c.HostConfig.UTSMode == "host" {
		delete(all, "Config.Hostname")
	}
	return all
}
