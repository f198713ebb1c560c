package oci

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/moby/sys/capability"
	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/parasite"
)

// Gate runs one runtime command of a gated container. args are the gate, the path of the runtime and its arguments.
func Gate(args []string) error {
	if len(args) < 4 {
		return errors.New(GateCommand + " is called by the runc wrapper only")
	}
	gate, runc, args := args[0], args[1], args[2:]
	switch verb := slices.IndexFunc(args[:len(args)-1], func(a string) bool { return slices.Contains([]string{"create", "run", "restore", "exec", "kill"}, a) }); {
	case verb < 0:
	case args[verb] == "kill":
		// A replacement pod that is being deleted must not take the processes during its grace period.
		if command.Exists(filepath.Join(gate, hookFile)) {
			args = append(args[:verb+1], filepath.Base(gate), "KILL")
		}
	case args[verb] == "create":
		return createPlaceholder(gate, runc, parasite.Placeholder(), args[:verb], args[verb+1:])
	case args[verb] == "exec" && command.Exists(filepath.Join(gate, hookFile)):
		return logFailure(args[:verb], execInPod(gate, args[verb+1:]))
	case args[verb] == "exec":
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		err := command.Await(ctx, "the container's migration", func() (bool, error) {
			if command.Exists(filepath.Join(gate, abortedMarker)) {
				return false, errors.New("the container's migration to this host was aborted")
			}
			return !command.Exists(gate), nil
		})
		if err != nil {
			return err
		}
	default:
		return errMigrating
	}
	return unix.Exec(runc, append([]string{runc}, args...), os.Environ())
}

var errMigrating = errors.New("the container is being migrated to this host and cannot be started")

// createPlaceholder runs the runtime's create on a changed copy of the bundle, and then revokes the changes
// in the runtime's state.
func createPlaceholder(gate, runc string, executable []byte, global, args []string) error {
	id, bundle := args[len(args)-1], command.Flag(args, "--bundle", "-b")
	if err := os.Mkdir(filepath.Join(gate, "created"), 0o700); err != nil {
		return errMigrating
	}
	var config Object
	runtime, err := Of(runc)
	if err := errors.Join(err, readJSON(filepath.Join(bundle, "config.json"), &config)); err != nil {
		return err
	}
	original := Field[Object](config, "process")
	if original == nil || command.Flag(args, "--preserve-fds") != "" {
		return errors.New("the container has no process, or additional descriptors")
	}
	lent, err := os.ReadFile(filepath.Join(gate, lentFile))
	if err != nil {
		return err
	}
	lend(config, bundle, strings.Fields(string(lent)))
	data, _ := json.Marshal(config)
	if err := os.WriteFile(filepath.Join(gate, "config.json"), data, 0o600); err != nil {
		return err
	}
	program, err := placeholderFile(executable)
	if err != nil {
		return err
	}
	defer program.Close()
	cmd := exec.Command(runc, slices.Concat(global, []string{"create"}, withoutFlag(args[:len(args)-1], "--bundle", "-b"), []string{"--bundle", gate, "--preserve-fds", "1", id})...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdin, os.Stdout, os.Stderr, []*os.File{program}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s create: %w", runtime.Program(), err)
	}
	chownPipes(Field[int](Field[Object](original, "user"), "uid"))
	if err = runtime.Revoke(global, id, bundle, original["capabilities"]); err == nil {
		err = probe(runc, global, id, bundle)
	}
	if err != nil {
		return errors.Join(err, exec.Command(runc, append(global, "delete", "--force", id)...).Run())
	}
	return nil
}

// probe makes sure that the runtime, which may be newer than this program, has accepted the change of its state.
func probe(runc string, global []string, id, bundle string) error {
	var state specs.State
	text, err := exec.Command(runc, slices.Concat(global, []string{"state", id})...).Output()
	if err == nil {
		err = json.Unmarshal(text, &state)
	}
	if err != nil || state.Bundle != bundle || state.Status != specs.StateCreated {
		return errors.Join(fmt.Errorf("this version of %s stores its containers in an unsupported format", runc), err)
	}
	return nil
}

func boundingSet() (all []string) {
	for _, c := range capability.ListKnown() {
		if has, _ := capability.GetBound(c); has { // fails for a capability that the kernel lacks
			all = append(all, "CAP_"+strings.ToUpper(c.String()))
		}
	}
	return all
}

// lend changes an OCI configuration so that it starts the placeholder with the privileges that a restore needs.
// The restore ends by setting the source's credentials, limits and AppArmor profile.
func lend(config Object, bundle string, lent []string) {
	all := slices.DeleteFunc(boundingSet(), func(name string) bool { return !slices.Contains(lent, name) })
	process := Field[Object](config, "process")
	process.Set("args", []string{"/proc/self/fd/3"})
	process.Set("user", map[string]int{"uid": 0, "gid": 0})
	process.Set("capabilities", map[string][]string{"bounding": all, "effective": all, "permitted": all})
	delete(process, "rlimits")
	delete(process, "apparmorProfile")
	config.Set("process", process)

	// Relative paths refer to the original bundle.
	root, mounts := Field[Object](config, "root"), Field[[]Object](config, "mounts")
	if path := Field[string](root, "path"); root != nil && !filepath.IsAbs(path) {
		root.Set("path", filepath.Join(bundle, path))
	}
	for _, m := range mounts {
		bind := IsBind(specs.Mount{Type: Field[string](m, "type"), Options: Field[[]string](m, "options")})
		if source := Field[string](m, "source"); bind && !filepath.IsAbs(source) {
			m.Set("source", filepath.Join(bundle, source))
		}
	}
	config.Set("root", root)
	config.Set("mounts", mounts)
}

// chownPipes lets the container's user reopen /dev/stdout, as runc would have.
func chownPipes(uid int) {
	for fd := range 3 {
		var st unix.Stat_t
		if unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO {
			_ = unix.Fchown(fd, uid, -1) // runc ignores such failures too
		}
	}
}

func placeholderFile(executable []byte) (*os.File, error) {
	fd, err := unix.MemfdCreate(parasite.ShellName, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	file := os.NewFile(uintptr(fd), parasite.ShellName)
	if _, err := file.Write(executable); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// withoutFlag removes a flag and its value.
func withoutFlag(args []string, names ...string) (rest []string) {
	for i := 0; i < len(args); i++ {
		if name, _, joined := strings.Cut(args[i], "="); !slices.Contains(names, name) {
			rest = append(rest, args[i])
		} else if !joined {
			i++
		}
	}
	return rest
}
