package podman

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// Release 5088287 compares only podman inspect, and in another form. This file serves migrations to and from it.

// releasedVarying are the settings that differ between equal containers, or that flags copies exactly.
var releasedVarying = []string{
	"Config.CreateCommand", "Config.Annotations", "Config.Image", "Config.Labels", "Config.Env", "Config.AttachStdin", "Config.AttachStdout",
	"Config.AttachStderr", "Config.StdinOnce", "HostConfig.Annotations", "HostConfig.LogConfig", "HostConfig.ContainerIDFile", "HostConfig.Binds",
	"HostConfig.PublishAllPorts", "HostConfig.VolumesFrom", "HostConfig.Tmpfs", "HostConfig.CapAdd", "HostConfig.CapDrop",
}

// releasedSettings returns all other settings as JSON, including those that this file does not know.
func (c *inspection) releasedSettings() map[string]string {
	all := make(map[string]string)
	var inspected oci.Object
	_ = json.Unmarshal(c.raw, &inspected) // it has been decoded before
	note := func(key string, raw json.RawMessage) {
		var value any
		_ = json.Unmarshal(raw, &value)
		if list, ok := value.([]any); ok && key != "Config.Cmd" && key != "Config.Entrypoint" {
			slices.SortFunc(list, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		}
		if text, _ := json.Marshal(value); !slices.Contains(releasedVarying, key) && !slices.Contains([]string{"null", `""`, "[]", "{}", "0", "false"}, string(text)) {
			all[key] = string(text)
		}
	}
	for _, section := range []string{"Config", "HostConfig"} {
		for key, value := range oci.Field[oci.Object](inspected, section) {
			note(section+"."+key, value)
		}
	}
	for _, key := range []string{"EffectiveCaps", "BoundingCaps", "AppArmorProfile"} {
		note(key, inspected[key])
	}
	if c.HostConfig.UTSMode == "host" {
		delete(all, "Config.Hostname")
	}
	return all
}

func (c *inspection) compareReleased(source map[string]string) error {
	here := c.releasedSettings()
	for _, key := range slices.Sorted(maps.Keys(source)) {
		if here[key] != source[key] {
			return sandbox.Refusef("run the container without that option, or configure Podman alike on both hosts",
				"cannot reproduce the setting %s of container %s: it is %s on the source and %s on the destination", key, c.Name, source[key], here[key])
		}
	}
	return nil
}
