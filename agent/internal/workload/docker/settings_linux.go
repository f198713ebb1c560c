package docker

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
)

// varying are the settings that differ between equal containers, or that are compared in another form.
var varying = settings.Keys(
	// State and identity.
	`Id|Name|Created|State|RestartCount|ExecIDs|ResolvConfPath|HostnamePath|HostsPath|LogPath|Driver|GraphDriver|Storage|NetworkSettings`,
	`Image|ImageManifestDescriptor|Config\.Image`, // see containerSpec.image
	`Config\.Labels\.io\.pagurus`,
	`HostConfig\.Runtime`, `config\.hooks\.prestart\[/proc/\d+/exe\]`, // the wrapper, and Docker's own hook
	// Mounts, Networks and Ports have the outcome of these.
	`HostConfig\.(Binds|VolumesFrom|NetworkMode|PortBindings)`, `(HostConfig\.)?Mounts\[.*\]\.(Mode|Name|Source)`, `Config\.MacAddress`,
)

// defaults are the settings that Docker chooses itself, and has changed between versions.
var defaults = settings.Keys(
	`config\.linux\.(seccomp|maskedPaths|readonlyPaths|resources\.devices|namespaces\[(time|network)\])`,
	`config\.linux\.sysctl\.net\.ipv4\.(ip_unprivileged_port_start|ping_group_range)`,
	`config\.process\.(capabilities\.(inheritable|effective|permitted)|user\.additionalGids)`, // HostConfig has what the user has chosen
	`config\.mounts\[.*\]\.options\[r?ro\]`,                                                   // likewise Mounts
)

// Defaults implements [sandbox.Comparer].
func (Manager) Defaults() *regexp.Regexp { return defaults }

// Settings implements [sandbox.Comparer].
func (Manager) Settings(ctx context.Context, f *sandbox.Found, _ *sandbox.Member) (settings.Set, error) {
	var inspected json.RawMessage
	var v version
	all, err := container.Configuration(f)
	if err := errors.Join(err, get(ctx, "/containers/"+f.ID+"/json", &inspected), get(ctx, "/version", &v)); err != nil {
		return nil, err
	}
	all[settings.Version] = v.Version + " " + v.APIVersion
	return all, addInspection(all, inspected)
}

func addInspection(all settings.Set, inspected json.RawMessage) error {
	var c inspection
	if err := errors.Join(json.Unmarshal(inspected, &c), all.Add("", inspected)); err != nil {
		return err
	}
	all.Delete(varying)
	for _, m := range c.Mounts {
		all["Mounts["+m.Destination+"].Source"] = container.SourceOf(m.Name, m.Source, oci.Field[bool](c.HostConfig, "AutoRemove"))
	}
	if strings.HasPrefix(all["HostConfig.IpcMode"], "container:") {
		all["HostConfig.IpcMode"] = "container"
	}
	if all["HostConfig.UTSMode"] == "host" {
		all.Delete(container.Hostname)
	}
	all.Default("HostConfig.RestartPolicy.Name", "no")
	networks := make(map[string]any)
	for name, e := range c.NetworkSettings.Networks {
		implied := func(alias string) bool { // some versions list these
			return "/"+alias == c.Name || alias == oci.Field[string](c.Config, "Hostname")
		}
		networks[name] = map[string]any{"Connected": true, "Aliases": slices.DeleteFunc(c.aliases(name), implied), "Options": e.endpointOptions}
	}
	rest, _ := json.Marshal(map[string]any{"Networks": networks, "Ports": c.NetworkSettings.Ports})
	return all.Add("", rest)
}
