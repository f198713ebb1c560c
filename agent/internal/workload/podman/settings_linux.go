package podman

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
)

// varying are the settings that differ between equal containers, or that are compared in another form.
var varying = settings.Keys(
	// State and identity.
	`Id|Name|Created|State|RestartCount|ExecIDs|Pod|Dependencies|Driver|GraphDriver|NetworkSettings|lockNumber|Rootfs|OCIRuntime`,
	`(ResolvConf|Hostname|Hosts|OCIConfig)Path|StaticDir|(Conmon)?PidFile|HostConfig\.(ContainerIDFile|LogConfig\.Path)`,
	`Image|ImageName|ImageDigest|Config\.Image`, // the image's ID is compared first
	`Config\.(CreateCommand|Labels\.io\.pagurus|Secrets\[.*\]\.ID|sdNotifyMode|sdNotifySocket)`,
	`(config\.annotations|Config\.Annotations)\.(`+ownAnnotation+`)`,
	// They describe the client that created it.
	`Config\.(AttachStdin|AttachStdout|AttachStderr|StdinOnce)`, `config\.process\.consoleSize|HostConfig\.ConsoleSize`,
	// The OCI configuration, Mounts or the cgroup has the outcome of these.
	`Path|Args|Config\.(Env|Entrypoint)|HostConfig\.(Annotations|Binds|VolumesFrom|Tmpfs|CapAdd|CapDrop|Ulimits|PublishAllPorts)`, `Mounts\[.*\]\.(Name|Source|Mode|Options)`,
)

// defaults are the settings that Podman chooses itself, and has changed between versions.
var defaults = settings.Keys(
	`config\.linux\.(seccomp|maskedPaths|readonlyPaths|resources\.devices)`,
	`config\.mounts\[/dev\]\.options\[noexec\]|config\.mounts\[/run/podman-init\]\.options`,
	`config\.mounts\[/run/\.containerenv\]`,
)

// podVarying is like varying, for podman pod inspect.
var podVarying = settings.Keys(
	`pod\.(Id|Created|CreateCommand|State|InfraContainerID|CgroupPath|Containers|NumContainers|LockNumber|Labels\.io\.pagurus)`,
	`pod\.InfraConfig\.(StaticIP|StaticMAC|Networks)`, // its containers have Networks
	`pod\.(mounts|devices|volumes_from|security_opt)`, // and inherit these
)

// Defaults implements [sandbox.Comparer].
func (Manager) Defaults() *regexp.Regexp { return defaults }

// Settings implements [sandbox.Comparer].
func (Manager) Settings(ctx context.Context, f *sandbox.Found, _ *sandbox.Member) (settings.Set, error) {
	podman := clientOf(f)
	all, err1 := container.Configuration(f)
	config, err2 := oci.ReadConfig(f.Bundle)
	c, err3 := podman.inspect(ctx, f.ID)
	version, err4 := command.Output(ctx, program, "--version")
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return nil, err
	}
	all[settings.Version] = version
	for _, s := range c.secrets(config) {
		if s.path != "" {
			value, err := os.ReadFile(filepath.Join(f.Bundle, "secrets", s.name))
			if all.AddSecret("Secrets["+s.name+"]", value); err != nil {
				return nil, fmt.Errorf("reading the secret %s: %w", s.name, err)
			}
		}
	}
	owner, err := podman.networkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	if c.Pod != "" {
		var inspected json.RawMessage
		if err := errors.Join(podman.decode(ctx, &inspected, "pod", "inspect", "--", c.Pod), all.Add("pod", inspected)); err != nil {
			return nil, err
		}
		all.Delete(podVarying)
	}
	return all, c.addTo(all, owner)
}

// addTo adds the inspection in a form that Podman 4 and 5 agree on. owner has the container's networks.
func (c *inspection) addTo(all settings.Set, owner *inspection) error {
	if err := all.Add("", c.raw); err != nil {
		return err
	}
	all.Delete(varying)
	for _, m := range c.Mounts {
		all["Mounts["+m.Destination+"].Source"] = container.SourceOf(m.Name, m.Source, c.HostConfig.AutoRemove)
	}
	for _, mode := range []string{"HostConfig.NetworkMode", "HostConfig.IpcMode", "HostConfig.UTSMode"} {
		if strings.HasPrefix(all[mode], joinPrefix) {
			all[mode] = joinPrefix
		}
	}
	if all["config.linux.namespaces[ipc]"] == "" { // Podman 4.3 shows the defaults
		delete(all, "HostConfig.IpcMode")
		delete(all, "HostConfig.ShmSize")
	}
	all["Config.Passwd"] = fmt.Sprint(c.Config.Passwd == nil || *c.Config.Passwd)
	if c.HostConfig.UTSMode == "host" {
		all.Delete(container.Hostname)
	}
	if number, ok := c.Config.StopSignal.(float64); ok && unix.SignalName(unix.Signal(number)) != "" {
		all["Config.StopSignal"] = unix.SignalName(unix.Signal(number))
	}
	for key, values := range map[string][]string{
		"HostConfig.RestartPolicy.Name": {"no", "never"}, "HostConfig.LogConfig.Size": {"0B", "-1B"}, "HostConfig.PidsLimit": {"-1"}, "KubeExitCodePropagation": {"invalid"},
		"Config.HealthLogDestination": {"local"}, "Config.HealthcheckMaxLogCount": {"5"}, "Config.HealthcheckMaxLogSize": {"500"},
	} {
		all.Default(key, values...)
	}
	all.Replace(strings.NewReplacer(`"HostIp":"0.0.0.0",`, "", cmp.Or(c.Pod, "\x00"), "POD"))
	networks := make(map[string]any)
	for name := range owner.NetworkSettings.Networks {
		implied := func(alias string) bool { return alias == owner.Name || alias == owner.Config.Hostname } // some versions list these
		if owner.HostConfig.NetworkMode == "bridge" {
			networks[name] = map[string]any{"Connected": true, "Aliases": slices.DeleteFunc(owner.aliases(name), implied)}
		}
	}
	encoded, _ := json.Marshal(networks)
	return all.Add("Networks", encoded)
}
