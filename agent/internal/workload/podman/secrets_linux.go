package podman

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
)

// A secret is one use of a Podman secret. Its value does not migrate: the destination must have it.
type secret struct {
	name, options string // as in --secret
	variable      string // empty for a file
	path          string // likewise for a variable
}

// secrets finds the files in the OCI configuration. Only the command that created the container names the variables.
func (c *inspection) secrets(config *specs.Spec) (all []secret) {
	mounts := slices.Clone(config.Mounts)
	for _, s := range c.Config.Secrets {
		if at := slices.IndexFunc(mounts, func(m specs.Mount) bool { return strings.HasSuffix(m.Source, "/userdata/secrets/"+s.Name) }); at >= 0 {
			path := mounts[at].Destination
			all = append(all, secret{name: s.Name, path: path, options: fmt.Sprintf("type=mount,target=%s,uid=%d,gid=%d,mode=%04o", path, s.UID, s.GID, s.Mode)})
			mounts = slices.Delete(mounts, at, at+1)
		}
	}
	words := c.Config.CreateCommand[:max(len(c.Config.CreateCommand)-len(c.Config.Cmd), 0)]
	if !slices.Equal(c.Config.CreateCommand[len(words):], c.Config.Cmd) { // the image has given the command
		words = c.Config.CreateCommand
	}
	for i := range words {
		options := make(map[string]string)
		for option := range strings.SplitSeq(command.Flag(words[i:min(i+2, len(words))], "--secret"), ",") {
			if name, value, ok := strings.Cut(option, "="); ok {
				options[name] = value
			} else {
				options["source"] = option
			}
		}
		if variable := cmp.Or(options["target"], options["source"]); strings.HasPrefix(words[i], "--secret") && options["type"] == "env" {
			all = append(all, secret{name: options["source"], variable: variable, options: "type=env,target=" + variable})
		}
	}
	return all
}

// masked is what podman inspect shows in place of a secret, since Podman 5.3.
const masked = "=*******"

// unknownSecret returns a masked variable that is not among the secrets, or "".
func (c *inspection) unknownSecret(known []secret) string {
	for _, variable := range c.Config.Env {
		if name, ok := strings.CutSuffix(variable, masked); ok && !slices.ContainsFunc(known, func(s secret) bool { return s.name == name || s.variable == name }) {
			return name
		}
	}
	return ""
}
