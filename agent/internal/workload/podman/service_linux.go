package podman

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/systemd"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// runCommand matches an ExecStart= that creates a container and leaves conmon as the service's main process.
var runCommand = regexp.MustCompile(`^/\S*podman (.* )?run (.* )?(-d|--detach) `)

// noteService describes the systemd service that runs the container, and refuses any other supervisor.
func (s *containerSpec) noteService(ctx context.Context, f *sandbox.Found, c *inspection, o migrate.Options, member *sandbox.Member) (err error) {
	unit, main := c.Config.Labels[unitLabel], 0
	if sandbox.ValidName(unit) && sd.Booted() {
		if main, err = systemd.MainPID(ctx, unit); err != nil {
			return err
		}
	}
	if main == 0 {
		return traits.CheckService(ctx, f, container.Origin{Command: c.Config.CreateCommand, Labels: c.Config.Labels})
	}
	switch line, err := systemd.RunCommand(ctx, unit); {
	case err != nil:
		return err
	case main != f.Supervisor || !runCommand.MatchString(line) || c.Pod != "":
		return sandbox.Refusef("use a Quadlet .container file without Pod=, or a Podman restart policy", "container %s would be restarted on the source by %s", c.Name, unit)
	case c.Config.SdNotifyMode == "container" && c.Config.SdNotifySocket != "":
		return sandbox.Refusef("remove Notify=true from its Quadlet file", "container %s notifies %s itself, which is not supported", c.Name, unit)
	}
	member.Require(sandbox.FeatureService)
	s.Service, err = systemd.DescribeRunner(ctx, unit, o, member)
	return err
}

// serviceScript does the work of the podman run in its arguments, and gives the container its gate on the way.
// The first health check would wait at that gate; see launch.
const serviceScript = `podman=$1
while [ "$1" != run ]; do shift; done
shift
first=first
for word; do
	shift
	case $first$word in
	first-d | first--detach) first= && continue ;;
	first--sdnotify=healthy) word=--sdnotify=conmon ;;
	first--cidfile=*) rm -f "${word#*=}" ;;
	esac
	set -- "$@" "$word"
done
id=$("$podman" %[1]s create %[2]s "$@")
mv %[3]s %[4]s/"$id"
"$podman" %[1]s init "$id"
DISABLE_HC_SYSTEMD=%[5]t exec "$podman" %[1]s start "$id"
`

// startService has the container's service create and start it, and returns its ID.
func (p Manager) startService(ctx context.Context, s sandbox.Start, spec *containerSpec, wrapper string) (string, error) {
	words := func(all []string) string { return strings.Join(convert.Each(all, migrate.ShellQuote), " ") }
	flags := []string{"--pull=never", "--label=" + container.MigrationLabel + "=" + s.Migration}
	if at := slices.IndexFunc(spec.Create, func(flag string) bool { return strings.HasPrefix(flag, "--hostname=") }); at >= 0 { // by default it is the ID
		flags = append(flags, spec.Create[at])
	}
	if len(s.Endpoints) == 1 && s.Endpoints[0].Assign != nil && !s.Endpoints[0].Pinned {
		e := s.Endpoints[0]
		flags = append(flags, "--ip="+e.Assign[0].String(), "--label="+keptLabel+"="+e.Network.Name)
	}
	pending := "service-" + s.Migration
	script := filepath.Join(p.Dir(pending), "start")
	text := fmt.Sprintf(serviceScript, words(spec.arguments("--runtime="+wrapper)), words(flags), migrate.ShellQuote(p.Dir(pending)), migrate.ShellQuote(p.Dir("")), spec.Health)
	if err := errors.Join(p.Create(s.Migration, pending), os.WriteFile(script, []byte(text), 0o600)); err != nil {
		return "", err
	}
	if err := spec.Service.Start(ctx, script); err != nil {
		return "", fmt.Errorf("starting %s (see journalctl -u %[1]s): %w", spec.Service.Unit, err)
	}
	ids, err := p.Of(s.Instance)
	if err != nil {
		return "", err
	} else if len(ids) != 1 || ids[0] == pending {
		return "", fmt.Errorf("%s has not created the container", spec.Service.Unit)
	}
	s.ID = ids[0]
	return s.ID, s.Save()
}
