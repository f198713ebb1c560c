package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	unitfile "github.com/coreos/go-systemd/v22/unit"

	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// queryTimeout catches a systemd that hangs.
const queryTimeout = time.Minute

// service reports systemd, the parent of a process, if that is the main process of a service that is to be restarted
// (systemd.service(5)).
func (m machine) service(pid, manager int) (*Supervisor, error) {
	group, err := m.group(pid)
	unit := unitOf(group)
	if unit == "" || !m.isMain(pid, manager, unit) {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(context.Background(), queryTimeout, fmt.Errorf("timed out after %v", queryTimeout))
	defer cancel()
	user, config := "", "/run/systemd/system"
	if manager != 1 {
		user = " --user -M " + userOf(group) + "@"
		config = fmt.Sprintf("/run/user/%s/systemd/user", userOf(group))
	}
	restart, err := m.loaded(ctx, unit, user)
	if err != nil && (manager == 1 || ctx.Err() != nil) {
		return nil, fmt.Errorf("asking systemd whether it restarts %s: %w", unit, err)
	}
	if restart == "" { // a user's manager cannot be reached without a session bus
		if restart, err = m.restart(unit, m.unitDirs(pid, manager, group)); err != nil {
			return nil, err
		}
	}
	switch restart { // the process ends by SIGKILL here
	case "no", "on-success", "on-watchdog":
		return nil, nil
	}
	return &Supervisor{
		fmt.Sprintf("systemd, as the main process of %s (Restart=%s)", unit, restart),
		fmt.Sprintf(`disable the restart: mkdir -p %s && printf '[Service]\nRestart=no\n' >%s && systemctl%s daemon-reload`,
			migrate.ShellQuote(config+"/"+unit+".d"), migrate.ShellQuote(config+"/"+unit+".d/zz-moved.conf"), user),
	}, nil
}

// loaded asks systemd for a service's Restart setting, since the files may have changed after it read them.
// It returns nothing on a recorded machine and where systemctl is not installed.
func (m machine) loaded(ctx context.Context, unit, user string) (string, error) {
	if m != "/" {
		return "", nil
	}
	args := append(strings.Fields(user), "show", "--property=Restart", "--value", "--", unit)
	out, err := sd.Run(ctx, "systemctl", args...)
	if errors.Is(err, exec.ErrNotFound) {
		return "", nil
	}
	return strings.TrimSpace(out), err
}

// unitOf is the service that a process belongs to, by its control group: below that of a service there may be others.
func unitOf(group string) string {
	for ; group != "/" && group != "."; group = path.Dir(group) {
		switch name := path.Base(group); path.Ext(name) {
		case ".service":
			return name
		case ".scope", ".slice":
			return ""
		}
	}
	return ""
}

// group is the control group of a process in the unified hierarchy, in which those that have arrived are not systemd's, or
// else in systemd's own.
func (m machine) group(pid int) (string, error) {
	text, err := os.ReadFile(m.proc(pid, "cgroup"))
	if errors.Is(err, os.ErrNotExist) { // it has exited
		err = nil
	}
	own := "/"
	for line := range strings.Lines(string(text)) {
		words := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3)
		switch {
		case len(words) < 3:
		case words[1] == "name=systemd":
			own = words[2]
		case words[1] == "" && words[2] != "/":
			return words[2], nil
		}
	}
	return own, err
}

// isMain reports the main process. Those that systemd has started itself are told so; a service that goes into the background by itself
// has one that was started by another, who is gone.
func (m machine) isMain(pid, manager int, unit string) bool {
	started, err := strconv.Atoi(m.variable(pid, "SYSTEMD_EXEC_PID"))
	if err != nil || started == pid {
		return true
	}
	stat, err1 := m.stat(started)
	group, err2 := m.group(started)
	return err1 != nil || err2 != nil || stat.PPID != manager || unitOf(group) != unit
}

func (m machine) variable(pid int, name string) string {
	for _, v := range m.words(pid, "environ") {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}

// userOf is the one whose manager has started a process: its group is below user@UID.service.
func userOf(group string) string {
	_, rest, _ := strings.Cut(group, "/user@")
	id, _, _ := strings.Cut(rest, ".service")
	return id
}

// unitDirs are where units are described, the most important first (systemd.unit(5)).
func (m machine) unitDirs(pid, manager int, group string) []string {
	if manager != 1 {
		home, run := m.variable(pid, "HOME"), "/run/user/"+userOf(group)+"/systemd"
		return []string{
			home + "/.config/systemd/user.control", run + "/user.control", run + "/transient", run + "/generator.early",
			home + "/.config/systemd/user", "/etc/systemd/user", run + "/user", "/run/systemd/user", run + "/generator",
			home + "/.local/share/systemd/user", "/usr/local/lib/systemd/user", "/usr/lib/systemd/user", run + "/generator.late",
		}
	}
	return []string{
		"/etc/systemd/system.control", "/run/systemd/system.control", "/run/systemd/transient", "/run/systemd/generator.early",
		"/etc/systemd/system", "/run/systemd/system", "/run/systemd/generator",
		"/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system", "/run/systemd/generator.late",
	}
}

// restart is when a service is started again, as the files say that describe it or its template, and those that change that.
func (m machine) restart(unit string, dirs []string) (string, error) {
	names := []string{unit}
	if template, _, ok := strings.Cut(unit, "@"); ok {
		names = append(names, template+"@.service")
	}
	restart := "unknown"
	take := func(file string) error {
		text, err := read(file)
		if err == nil {
			restart = restartIn(string(text), restart)
		}
		return err
	}
	for _, file := range m.find(names, dirs) {
		if _, err := os.Stat(file); err == nil {
			restart = "no"
			if err := take(file); err != nil {
				return "", err
			}
			break
		}
	}
	changes := make(map[string]string) // by name; a file hides those of its name that are less important
	for _, dir := range m.find(append(names, prefixes(unit)...), dirs) {
		found, _ := os.ReadDir(dir + ".d") // most have none
		for _, file := range found {
			if name := file.Name(); filepath.Ext(name) == ".conf" && changes[name] == "" {
				changes[name] = filepath.Join(dir+".d", name)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		if err := take(changes[name]); err != nil {
			return "", err
		}
	}
	return restart, nil
}

// find lists where there may be files of these names, the most important first.
func (m machine) find(names, dirs []string) (all []string) {
	for _, name := range names {
		for _, dir := range dirs {
			all = append(all, m.path(dir, name))
		}
	}
	return all
}

// prefixes are names that stand for several services: of a-b.service a-.service and service.
func prefixes(unit string) (all []string) {
	name := strings.TrimSuffix(unit, ".service")
	for at := strings.LastIndexByte(name, '-'); at >= 0; at = strings.LastIndexByte(name[:at], '-') {
		all = append(all, name[:at+1]+".service")
	}
	return append(all, "service")
}

// The parser differs from systemd: it continues a comment that ends in a backslash,
// and it gives up at a long or malformed line.
var (
	commentLines = regexp.MustCompile(`(?m)^[ \t]*[#;].*\n?`)
	restartLines = regexp.MustCompile(`(?m)^[ \t]*(\[.*\]|Restart[ \t]*=.*)`)
)

// restartIn returns a unit file's Restart setting, or before if it has none.
func restartIn(text, before string) string {
	options, err := unitfile.DeserializeOptions(strings.NewReader(commentLines.ReplaceAllString(text, "")))
	if err != nil {
		options, err = unitfile.DeserializeOptions(strings.NewReader(strings.Join(restartLines.FindAllString(text, -1), "\n")))
	}
	if err != nil {
		return "unknown"
	}
	for _, o := range options {
		if o.Section == "Service" && o.Name == "Restart" {
			before = cmp.Or(o.Value, "no")
		}
	}
	return before
}
