package systemd

import (
	"context"
	"errors"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/conffiles"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// notData are the trees that stay even if a unit names them: those of the kernel, configuration, logs and run-time files.
var notData = []string{"/proc", "/sys", "/dev", "/boot", "/etc", "/run", "/var/log"}

// dataSettings name the directories that systemd manages for a unit's data.
var dataSettings = []string{"StateDirectory", "CacheDirectory"}

// findReach describes the unit for its storage plan.
func (d *description) findReach(context.Context) (err error) {
	u := &storage.Unit{Label: migrate.UnitPrefix + d.Name, Credentials: d.procs.access, State: make(map[string]string), Binds: make(map[string]string)}
	d.Reach, u.Configured = u, conffiles.PathsIn(d.configuration.Text())
	for _, uid := range d.procs.uids {
		if d.dedicated(uid) {
			u.Dedicated = append(u.Dedicated, uid)
		}
		if d.exclusive(uid) {
			u.Exclusive = append(u.Exclusive, uid)
		}
	}
	for _, setting := range dataSettings {
		for _, dir := range d.unit.directories(setting) {
			u.State[storage.Resolve(dir)] = setting + "=" // that of a dynamic user is a link
			u.Spelled = append(u.Spelled, dir)
			if _, err := os.Stat(dir); err != nil {
				d.degrade("create it, or use a name without spaces", "%s, the %s= of %s, does not exist", dir, setting, d.Name)
			}
		}
	}
	for _, name := range d.names() {
		if !strings.Contains(d.Name, "@") { // the instances of a template would share them
			u.Homes = append(u.Homes, storage.Resolve("/var/lib/"+name), storage.Resolve("/var/spool/"+name))
		}
	}
	if file := d.unit["PIDFile"]; file != "" {
		u.Ignored = []string{storage.Resolve(file)}
	}
	u.Cwd, err = procfs.Process{PID: d.PID}.Link("cwd")
	return errors.Join(err, d.findSandbox(u), d.findNamed(u), d.findOthers(u))
}

// findSandbox notes which of the host's files the unit's mounts let it write.
func (d *description) findSandbox(u *storage.Unit) error {
	main := procfs.Process{PID: d.PID}
	u.Sandbox = make(map[string]bool)
	root, err := main.Link("root")
	if err != nil || root != "/" || !slices.Contains(d.Namespaces, "mnt") { // after a chroot, it has only some of its mounts in view
		for _, m := range d.mounts.Host {
			u.Sandbox[m.Mountpoint] = strings.HasPrefix(m.Options, "rw")
		}
		return err
	}
	for _, m := range d.mounts.Own {
		var inside, outside unix.Statx_t
		const flags, fields = unix.AT_STATX_DONT_SYNC | unix.AT_NO_AUTOMOUNT | unix.AT_SYMLINK_NOFOLLOW, unix.STATX_INO | unix.STATX_UID | unix.STATX_MNT_ID
		if err := unix.Statx(unix.AT_FDCWD, main.Path("root")+m.Mountpoint, flags, fields, &inside); err != nil || inside.Mnt_id != uint64(m.ID) {
			if ignoreMissing(err) != nil { // the search reports it, if it matters
				u.Sandbox[m.Mountpoint] = strings.HasPrefix(m.Options, "rw")
			}
			continue // another mount hides it
		}
		source, bound := d.unit.binds()[m.Mountpoint]
		same := unix.Statx(unix.AT_FDCWD, m.Mountpoint, flags, fields, &outside) == nil &&
			inside.Ino == outside.Ino && inside.Dev_major == outside.Dev_major && inside.Dev_minor == outside.Dev_minor
		if u.Sandbox[m.Mountpoint] = same && strings.HasPrefix(m.Options, "rw"); bound && !same {
			u.Binds[m.Mountpoint] = storage.Resolve(source)
		}
		if same && inside.Uid != outside.Uid { // systemd 257 maps the directories of a dynamic user from nobody
			u.Granted = append(u.Granted, m.Mountpoint)
		}
	}
	for _, source := range u.Binds {
		u.Sandbox[source] = true
	}
	return nil
}

// findNamed lists the paths that the unit works in or is given. Arguments in /usr are programs and libraries.
func (d *description) findNamed(u *storage.Unit) error {
	given, err := d.givenPaths()
	given = slices.DeleteFunc(given, func(path string) bool {
		return within([]string{"/usr", "/bin", "/sbin", "/lib", "/snap", "/nix"}, storage.Resolve(path))
	})
	for _, path := range slices.Concat(d.procs.cwds, d.unit.directories("WorkingDirectory"), d.unit.directories("ReadWritePaths"), slices.Sorted(maps.Keys(u.Binds)), given) {
		u.Spelled = append(u.Spelled, path)
		path, missing := filepath.EvalSymlinks(u.HostPath(path)) // a word may only look like a path
		if missing == nil && !fhs.IsCommon(path) && !within(notData, path) && !slices.Contains(u.Ignored, path) {
			u.Named = appendNew(u.Named, path)
		}
	}
	return err
}

// findOthers notes the directories and system users of the other units, whether or not they run.
func (d *description) findOthers(u *storage.Unit) error {
	u.OthersPaths, u.OthersUsers = maps.Clone(d.othersData), make(map[uint32]string)
	u.OthersNames = make(map[string]string)
	for _, other := range d.installed {
		if d.migrates(other.name) || other.name == templateOf(d.Name) || slices.Contains(d.unit.related("Names"), other.name) {
			continue
		}
		for _, name := range conffiles.Names(other.name) {
			ours := func(m *sandbox.Member) bool { return slices.Contains(conffiles.Names(m.Name), name) }
			if strings.HasSuffix(other.name, ".service") && !slices.ContainsFunc(d.sandbox.Members, ours) {
				u.OthersNames[name] = other.name
			}
		}
		for _, dir := range other.data {
			u.OthersPaths[storage.Resolve(dir)] = other.name
		}
		if other.user == "" {
			continue
		}
		account, err := user.Lookup(other.user)
		if unknownAccount(err) {
			continue
		} else if err != nil {
			return err
		}
		if uid, err := strconv.ParseUint(account.Uid, 10, 32); err == nil && isSystemUser(uint32(uid)) {
			u.OthersUsers[uint32(uid)] = other.name
		}
	}
	return nil
}

// adoptPlan prepares for the carried directories, all of which the first member has.
func (d *description) adoptPlan(ctx context.Context) (err error) {
	for _, dir := range d.Carried {
		d.spec.Volumes = append(d.spec.Volumes, sandbox.Volume{Path: dir})
		err = errors.Join(err, d.needDirectory(d.Reach.HostPath(dir)))
	}
	if err == nil && d.plan.Released && d.Member == d.sandbox.Main() && !d.options.Accepts(migrate.CodeLost) {
		d.spec.Unclear, err = d.plan.Samples(ctx)
	}
	return err
}

// checkSample compares a directory for a source or coordinator of release 630bfb39.
func checkSample(unit string, s *storage.Sample) error {
	lacking, err := s.Lacking()
	if lacking == "" || err != nil {
		return err
	}
	return &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeLost, migrate.OrAccept("add "+migrate.CarryDirectoryFlag(s.Path)+" if the directory belongs to the service", migrate.CodeLost),
		"%s may keep data in %s, and %s is missing or different on the destination", unit, s.Path, lacking)}
}
