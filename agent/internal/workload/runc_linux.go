package workload

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// runc manages containers that were started with runc run --detach. Both hosts have the bundle at the same path.
type runc struct{ *Host }

type runcSpec struct {
	Bundle string
	Digest string    // of config.json
	Logs   [3]string // the host's files behind stdout and stderr, by descriptor
	Binds  []bind
}

func digestOf(paths ...string) (string, error) {
	hash := sha256.New()
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err != nil {
			return "", err
		}
		hash.Write(data)
	}
	return fmt.Sprintf("%x", hash.Sum(nil)), nil
}

func checkRunc(ctx context.Context) error {
	version, err := output(ctx, Runc, "--version")
	if err != nil {
		return err
	}
	return checkVersion(Runc, version, "1.1.", "1.2.", "1.3.")
}

func (r runc) describe(ctx context.Context, f *Found, o migrate.Options, d *Description) error {
	text, err := output(ctx, Runc, "state", f.ID)
	if err != nil {
		return err
	}
	var state struct{ Status string }
	if err := json.Unmarshal([]byte(text), &state); err != nil {
		return fmt.Errorf("decoding the output of runc state: %w", err)
	}
	if state.Status == "paused" {
		return refusePaused(f.Name, "runc resume")
	}
	if err := checkService(ctx, f, origin{}); err != nil {
		return err
	}
	config, err := d.describeContainer(f, nil)
	if err != nil {
		return err
	}
	if !config.Root.Readonly {
		return refusef("set root.readonly in its config.json and write to tmpfs or bind mounts", "container %s can write to its bundle, which is not copied", f.Name)
	}
	spec := runcSpec{Bundle: f.bundle}
	if spec.Binds, err = d.describeBinds(f.bundle, config.Mounts, o); err != nil {
		return err
	}
	for fd := range spec.Logs {
		var st, there unix.Stat_t
		proc, name := procfs.Process{PID: f.PID}, fmt.Sprint("fd/", fd)
		link, err := proc.Link(name)
		if err != nil || unix.Stat(proc.Path(name), &st) != nil {
			continue
		}
		if fd != unix.Stdin && st.Mode&unix.S_IFMT == unix.S_IFREG && unix.Stat(link, &there) == nil && st.Dev == there.Dev && st.Ino == there.Ino {
			spec.Logs[fd], d.Streams = link, append(d.Streams, [2]uint64{st.Dev, st.Ino})
		}
	}
	if spec.Digest, err = digestOf(filepath.Join(f.bundle, "config.json")); err != nil {
		return err
	}
	d.Instance.Spec, err = json.Marshal(spec)
	return err
}

func (r runc) check(ctx context.Context, in *Instance) error {
	spec, err := specOf[runcSpec](in)
	if err != nil {
		return err
	}
	if err := checkRunc(ctx); err != nil {
		return err
	}
	const hint = "copy the source's bundle to the same path on the destination"
	switch digest, err := digestOf(filepath.Join(spec.Bundle, "config.json")); {
	case unlessGone(err) != nil:
		return err
	case err != nil || !filepath.IsAbs(spec.Bundle):
		return refusef(hint, "the destination does not have the bundle %s", spec.Bundle)
	case digest != spec.Digest:
		return refusef(hint, "%s/config.json differs on the destination", spec.Bundle)
	case exists(filepath.Join(runcRoot, in.Name)):
		return refuseName(in.Name, "runc delete")
	}
	return checkBinds(spec.Binds)
}

func (r runc) start(ctx context.Context, s Start) (int, error) {
	spec, err := specOf[runcSpec](s.Instance)
	if err != nil {
		return 0, err
	}
	if err := r.closeGate(s, s.Name); err != nil {
		return 0, err
	}
	log := filepath.Join(r.gate(s.ID), "log")
	cmd, err := command(ctx, Runc, "--log", log, "create", "--bundle", spec.Bundle, s.ID)
	if err != nil {
		return 0, err
	}
	var streams [3]*os.File
	for fd := unix.Stdout; fd <= unix.Stderr; fd++ {
		if spec.Logs[fd] == "" {
			spec.Logs[fd] = os.DevNull
		}
		if streams[fd], err = os.OpenFile(spec.Logs[fd], os.O_WRONLY|os.O_APPEND|os.O_CREATE|unix.O_NOFOLLOW, 0o600); err != nil {
			return 0, refusef("create its directory on the destination", "cannot open the container's log: %v", err)
		}
		defer streams[fd].Close()
	}
	cmd.Path, cmd.Stdout, cmd.Stderr = r.Wrapper(), streams[unix.Stdout], streams[unix.Stderr]
	r.detach(cmd)
	if _, err := run(ctx, cmd, "runc create"); err != nil {
		said, _ := os.ReadFile(log)
		return 0, fmt.Errorf("%w%s", err, said)
	}
	var state runcState
	_, err = output(ctx, Runc, "start", s.ID)
	err = errors.Join(err, readJSON(filepath.Join(runcRoot, s.ID, "state.json"), &state))
	return state.PID, err
}

func (r runc) remove(ctx context.Context, in *Instance) error {
	if in.Migration != "" && !r.gated(in) {
		return nil
	}
	_, err := output(ctx, Runc, "delete", "--force", in.ID)
	return err
}
