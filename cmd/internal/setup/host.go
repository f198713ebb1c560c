package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/internal/textfile"
	"github.com/pagurus-project/pagurus/trust"
)

// The locations that the systemd units use.
const (
	Dir               = "/etc/pagurus"
	AgentSocket       = "/run/pagurus/agent.sock"
	coordinatorSocket = "/run/pagurus-coordinator/api.sock"
	coordinatorData   = "/var/lib/pagurus-coordinator"
	coordinatorUser   = "pagurus"
	recordFile        = "enrollment.json"
)

// A Host is this machine as a member of a cluster.
type Host struct {
	Name    string     `json:"name"`
	Address netip.Addr `json:"address"`
	// Founder is true on the host that ran init.
	Founder bool `json:"founder"`
}

// Options are the user's choices. An empty name or address is detected.
type Options struct {
	Name    string
	Address netip.Addr
	// Timeout bounds the wait for the daemons, and RetryFor the wait for a remote coordinator.
	Timeout, RetryFor time.Duration
	Progress          io.Writer
}

// A run is one invocation of Init or Join.
type run struct {
	Host
	options  Options
	repeated bool // an earlier run has recorded Host
	lock     *os.File
}

func path(name string) string         { return filepath.Join(Dir, name) }
func certPath(role trust.Role) string { return path(string(role) + ".pem") }
func keyPath(role trust.Role) string  { return path(string(role) + ".key") }

func exists(file string) bool {
	_, err := os.Lstat(file)
	return !errors.Is(err, fs.ErrNotExist)
}

func refuse(format string, args ...any) error {
	return fmt.Errorf("%w: %w", join.ErrRefused, fmt.Errorf(format, args...))
}

// Enrolled reports whether this host was set up by Init or Join.
func Enrolled() bool { return exists(path(recordFile)) }

// begin locks the directory and refuses a host that was set up in another way. The caller closes r.lock.
func begin(o Options) (*run, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("setting up a host requires root: run the command with sudo")
	}
	unix.Umask(0o022) // the coordinator's user must be able to enter the directories
	if err := os.MkdirAll(path("hooks"), 0o755); err != nil {
		return nil, err
	}
	lock, err := os.Open(Dir)
	if err != nil {
		return nil, err
	}
	r := &run{options: o, lock: lock, repeated: Enrolled()}
	if err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		err = refuse("another init or join is running on this host; wait for it to finish")
	} else if r.repeated {
		err = r.loadRecord()
	} else {
		err = checkUnconfigured()
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return r, nil
}

func checkUnconfigured() error {
	files := []string{path("ca.pem"), path("ca.key"), path("gossip.key"), agent.config(), coordinator.config(), coordinatorData + "/raft"}
	for _, role := range join.Roles(trust.RoleCoordinator) {
		files = append(files, certPath(role))
	}
	if at := slices.IndexFunc(files, exists); at >= 0 {
		return refuse("%s belongs to an existing cluster, and nothing was changed; %s", files[at], resetHint())
	}
	if agent.running() {
		return refuse("an agent with another configuration is running on this host (%s); stop it first", AgentSocket)
	}
	return nil
}

func (r *run) loadRecord() error {
	content, err := textfile.Read(path(recordFile))
	if err == nil {
		err = json.Unmarshal(content, &r.Host)
	}
	if err != nil {
		return fmt.Errorf("reading %s: %w", path(recordFile), err)
	}
	if o := r.options; !strings.EqualFold(cmp.Or(o.Name, r.Name), r.Name) || cmp.Or(o.Address, r.Address) != r.Address {
		return refuse("this host is already set up as %s at %s; omit --name and --advertise or, %s", r.Name, r.Address, resetHint())
	}
	return nil
}

func (r *run) saveRecord() error {
	content, err := json.Marshal(r.Host)
	if err != nil {
		return err
	}
	return create(path(recordFile), append(content, '\n'), 0o644)
}

// identify chooses a new host's name and address.
func (r *run) identify(detect func() (netip.Addr, error)) (err error) {
	if r.repeated {
		return nil
	}
	if r.Name = r.options.Name; r.Name == "" {
		if r.Name, err = os.Hostname(); err != nil {
			return fmt.Errorf("reading the host name: %w; specify --name", err)
		}
	}
	r.Name = strings.ToLower(r.Name)
	if r.Address = r.options.Address.Unmap(); !r.Address.IsValid() {
		if r.Address, err = detect(); err != nil {
			return err
		}
	}
	return join.CheckHost(r.Name, r.Address)
}

// resetHint returns commands that take this host out of its cluster without deleting anything.
func resetHint() string {
	var commands []string
	for _, d := range []daemon{agent, coordinator} {
		if pid := d.backgroundPID(); pid != 0 {
			commands = append(commands, fmt.Sprintf("kill %d", pid), fmt.Sprintf("tail --pid=%d -f /dev/null", pid))
		} else if has, err := d.hasUnit(context.Background()); has || err != nil { // the command is harmless without a unit
			commands = append(commands, "systemctl disable --now "+d.program())
		}
	}
	for _, dir := range []string{Dir, coordinatorData} {
		if exists(dir) {
			commands = append(commands, fmt.Sprintf("mv %s %[1]s.%s", dir, time.Now().Format("20060102-150405")))
		}
	}
	return "to leave the cluster and start over, run: " + strings.Join(commands, " && ")
}

func (r *run) say(format string, args ...any) { fmt.Fprintf(r.options.Progress, format+"\n", args...) }
