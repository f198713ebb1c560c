package storage

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A probe asks the destination what it has at a path.
type probe struct {
	Path  string
	File  string // the name of a file that the source has just created in or beside it
	Users bool   // the destination looks for processes that use it
	// Pod and Container say that Path is a mount of that container.
	Pod, Container string

	source string // on this host, if that is not Path
}

// probed is what a host has at a path.
type probed struct {
	Identity string // under one running kernel; empty if the path is missing
	Dir      bool
	Remote   bool
	Seen     bool // probe.File
	User     int  // a process that uses it

	uid, gid uint32
}

// A verdict is the result of a probe.
type verdict struct {
	shared       bool
	separate     bool // proved not to be shared
	ours, theirs probed
}

func identify(path string) (probed, error) {
	var st unix.Stat_t
	var fs unix.Statfs_t
	boot, err := procfs.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return probed{}, err
	}
	if err = unix.Stat(path, &st); err == nil {
		err = unix.Statfs(path, &fs)
	}
	switch {
	case errors.Is(err, unix.EACCES): // only a file server or FUSE denies root
		return probed{Remote: true}, nil
	case err != nil:
		return probed{}, unlessVanished(&os.PathError{Op: "stat", Path: path, Err: err})
	}
	return probed{Identity: fmt.Sprintf("%.36s:%d:%d", boot, st.Dev, st.Ino), Dir: isDir(&st), Remote: !fhs.IsLocal(fs.Type), uid: st.Uid, gid: st.Gid}, nil
}

// atProbe calls f with the path of a probe file. If root is denied, as with root_squash, it tries as the owner.
func (p *probed) atProbe(path, name string, f func(path string) error) error {
	if !p.Dir {
		path = filepath.Dir(path)
	}
	if err := f(join(path, name)); !errors.Is(err, os.ErrPermission) {
		return err
	}
	return osthread.Do(func() error {
		return errors.Join(unix.Setfsgid(int(p.gid)), unix.Setfsuid(int(p.uid)), f(join(path, name)))
	})
}

func createEmpty(path string) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return file.Close()
}

// probe finds out which paths the hosts share. Without a destination, none is shared or separate.
func (p *planner) probe(ctx context.Context, probes []probe) ([]verdict, error) {
	all := make([]verdict, len(probes))
	if !p.Compared || len(probes) == 0 {
		return all, nil
	}
	a, err := p.ask(ctx, &query{Probe: probes})
	if err != nil {
		return nil, err
	}
	for i, theirs := range a.Probes {
		v := &all[i]
		if v.ours, err = identify(cmp.Or(probes[i].source, probes[i].Path)); err != nil {
			return nil, err
		}
		switch v.theirs = theirs; {
		case theirs.Identity != "" && theirs.Identity == v.ours.Identity:
			v.shared = true
		case !theirs.Remote && (!v.ours.Remote || theirs.Identity == ""):
			v.separate = true
		default: // one host may export its own disk to the other
			if err := p.probeWithFile(ctx, probes[i], v); err != nil {
				return nil, err
			}
		}
	}
	return all, nil
}

// probeWithFile proves nothing if the file cannot be created.
func (p *planner) probeWithFile(ctx context.Context, q probe, v *verdict) (err error) {
	q.File, q.Users = fhs.StagingPrefix+"probe-"+rand.Text(), false
	if path := cmp.Or(q.source, q.Path); v.ours.Identity != "" && v.ours.atProbe(path, q.File, createEmpty) == nil {
		var a *answer
		if a, err = p.ask(ctx, &query{Probe: []probe{q}}); err == nil {
			v.shared, v.separate = a.Probes[0].Seen, !a.Probes[0].Seen
		}
		err = errors.Join(err, unlessVanished(v.ours.atProbe(path, q.File, os.Remove)))
	}
	return err
}

func (s Server) answerProbes(probes []probe) (all []probed, err error) {
	for _, p := range probes {
		if p.Pod != "" {
			if p.Path, err = s.PodMount(p.Pod, p.Container, p.Path); err != nil {
				return nil, err
			}
		}
		found, err := identify(p.Path)
		if err == nil && p.File != "" {
			err = found.atProbe(p.Path, p.File, func(path string) error { return unix.Lstat(path, new(unix.Stat_t)) })
			found.Seen, err = err == nil, unlessVanished(err)
		}
		if err == nil && p.Users {
			found.User, err = userOf(p.Path)
		}
		if err != nil {
			return nil, fmt.Errorf("probing %s: %w", p.Path, err)
		}
		all = append(all, found)
	}
	return all, nil
}
