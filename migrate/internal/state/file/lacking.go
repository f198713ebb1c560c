package file

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/rights"
)

// CheckIdentity compares a file of the source's with the one that this host
// has at the same path.
func CheckIdentity(c *kind.Check, f *image.File) {
	if c.Image != nil && c.Image.Checkpoint {
		checkUnchanged(c, f)
		return
	}
	if c.Storage.Mirrors(f.Path) {
		checkCopied(c, f)
		return
	}
	if isBorrowed(c, f.Path) {
		checkBorrowed(c, f)
		return
	}
	own, err := ownIdentity(c, f)
	id := f.Identity
	switch {
	case errors.Is(err, os.ErrNotExist) && changedSince(c, f):
	case errors.Is(err, os.ErrNotExist) && isLink(f.Path):
		Lack(c, f, migrate.CodeFileDiffers, "remove the link, or create its target", "%s is a dangling symbolic link on the destination", f.Path)
	case errors.Is(err, os.ErrNotExist):
		Lack(c, f, migrate.CodeFileMissing, "install it on the destination", "%s does not exist on the destination", f.Path)
	case errors.Is(err, unix.ENOTDIR):
		c.Block(migrate.CodeFileMissing, "install it on the destination, or use shared storage", "%s: a component of the path is not a directory on the destination", f.Path)
	case errors.Is(err, rights.ErrNotHis):
		c.Block(migrate.CodeNotAllowed, migrate.HintUnlimited, "%s on the destination: %v", f.Path, rights.ErrNotHis)
	case err != nil:
		c.Block(migrate.CodeFileMissing, "make it accessible to the destination's agent", "%s: %v", f.Path, err)
	case id.Mode&unix.S_IFMT != own.Mode&unix.S_IFMT:
		c.Block(migrate.CodeFileDiffers, "make it the same on both hosts", "%s has a different file type on the destination", f.Path)
	case id.Listed && id.Mode&unix.S_IFMT == unix.S_IFLNK && string(id.Digest) != string(own.Digest):
		Lack(c, f, migrate.CodeFileDiffers, "make it the same on both hosts", "the symbolic link %s points to %s on the source and to %s on the destination", f.Path, id.Digest, own.Digest)
	case id.Mode&unix.S_IFMT != unix.S_IFREG:
	case sharesFile(c, f, own):
		if id.Device != own.Device || id.Inode != own.Inode {
			checkDatabase(c, f)
		}
	case changedSince(c, f):
	case continuesLog(c, f):
	case id.Listed && id.Bytes == own.Bytes && id.MTime == own.MTime:
	case id.Written:
		Lack(c, f, migrate.CodeFileNotShared, "put it on shared storage", "%s is open for writing, and the destination has a different file at that path", f.Path)
	case fhs.DescribesHost(f.Path) && f.Kind == image.FileRegular && !id.Mapped && c.Image != nil && c.Image.Workload.Unit():
		c.Warn(migrate.CodeRecreated, "no action needed", "the process has %s open, and will read the destination's", f.Path)
	case id.Bytes != own.Bytes:
		Lack(c, f, migrate.CodeFileDiffers, "install the same version on the destination", "%s has different content: %d bytes on the source, %d on the destination", f.Path, id.Bytes, own.Bytes)
	case id.Bytes > kind.MaxDigested && id.MTime == own.MTime:
		c.Warn(migrate.CodeFileUnread, "", "%s (%d GiB) was compared only by size and modification time", f.Path, id.Bytes>>30)
	case id.Bytes > kind.MaxDigested:
		Lack(c, f, migrate.CodeFileDiffers, "copy it to the destination with its timestamps, or use shared storage", "%s has a different modification time on the destination and is too large to compare", f.Path)
	case len(id.Digest) == 0 || string(id.Digest) != string(own.Digest):
		Lack(c, f, migrate.CodeFileDiffers, "install the same version on the destination", "%s has different content on the destination", f.Path)
	}
}

// Lack reports a file that this host does not have as the source has it, unless it is to come along.
func Lack(c *kind.Check, f *image.File, code migrate.Code, hint, format string, args ...any) {
	if c.Storage.Mirrors(f.Path) {
		return
	}
	missing := code == migrate.CodeFileMissing
	vacant := missing || c.Storage.Stale.Has(f.Path)
	usage := c.Storage.Report.Usage(f.Path)
	able := !kind.IsKernelFile(f.Identity.FSType)
	switch f.Identity.Mode & unix.S_IFMT {
	case unix.S_IFREG, unix.S_IFLNK:
	case unix.S_IFDIR, unix.S_IFIFO:
		able = able && missing
	default:
		able = false
	}
	switch {
	case !able:
	case f.Identity.Log:
		c.LackingLogs = append(c.LackingLogs, f.Path)
		c.Warn(migrate.CodeRelayed, "use --stdio detach to write output to a log file instead", "the log %s does not exist on the destination: the agents relay output to it while both hosts are up", f.Path)
		return
	case !vacant && f.Identity.Written && c.Storage.SetAside != "" && c.Carry != migrate.CarryNone:
		if !slices.Contains(c.Storage.AsideFiles, f.Path) {
			c.Storage.AsideFiles = append(slices.Clip(c.Storage.AsideFiles), f.Path)
			warnAside(c, f.Path, fhs.Aside(f.Path, c.Storage.SetAside))
		}
		carry(c, f, false, true)
		return
	case c.Carry == migrate.CarryOverwrite, vacant && c.Carry == migrate.CarryMissing, missing && f.Identity.Memory && IsPosixMemory(f.Path):
		carry(c, f, missing, vacant)
		return
	case vacant && usage.Log && f.Identity.Holder == 0 && c.Rights == nil:
		if !slices.Contains(c.Storage.Logs, f.Path) {
			c.Storage.Logs = append(slices.Clip(c.Storage.Logs), f.Path)
		}
		carry(c, f, missing, vacant)
		return
	case len(usage.Siblings) > 0 && !carriesDirectoryOf(c, f.Path):
		if hint = hintDirectory(usage.Directory); !vacant && c.Storage.SetAside == "" {
			hint += " and " + migrate.SetAsideFlag
		}
		format, args = format+"; related files, such as %s, must migrate with it", append(args, usage.Siblings[0])
	case vacant:
		hint += ", or copy it with the process (--carry-files)"
	case f.Identity.Written:
		hint += ", or keep the destination's file under another name (--carry-files --set-aside), or replace it (--carry-files=overwrite)"
	case c.Image != nil && c.Image.Workload.Unit() && strings.HasPrefix(f.Path, "/etc/"+unitStem.FindString(c.Image.Workload.Name)): // no other service needs it
		hint += ", or add " + migrate.CarryDirectoryFlag(f.Path) + " and " + migrate.SetAsideFlag
	default:
		hint += ", or replace the destination's file (--carry-files=overwrite)"
	}
	b := c.NewFinding(code, hint, format, args...)
	if at := slices.IndexFunc(c.Blockers, func(told migrate.Finding) bool { return told.Detail == b.Detail }); at >= 0 {
		c.Blockers[at].Subject += "," + b.Subject // it was opened twice
	} else {
		c.Blockers = append(c.Blockers, b)
	}
}

var unitStem = regexp.MustCompile(`^.[^-@.]*`)

// carry adds a file to Lacking. vacant says that it is missing here, or a stale copy.
func carry(c *kind.Check, f *image.File, missing, vacant bool) {
	checkCopied(c, f)
	if at, known := c.LackingIndex[f.Path]; known { // by another descriptor
		if f.Identity.Written {
			c.Lacking[at] = f
		}
		return
	}
	if c.LackingIndex == nil {
		c.LackingIndex = make(map[string]int)
	}
	c.LackingIndex[f.Path], c.Lacking = len(c.Lacking), append(c.Lacking, f)
	c.Storage.Replaces = c.Storage.Replaces || !missing
	if u := c.Storage.Report.Usage(f.Path); u.Stale && (!u.Log || !missing) {
		c.Block(migrate.CodeCarried, hintStale(f.Path), "cannot carry %s: on the source it is a stale copy left by an earlier migration", f.Path)
	}
	if !vacant {
		c.Warn(migrate.CodeCarried, "", "%s differs on the destination and is replaced for every process that opens it later", f.Path)
	}
}

// Lacks reports whether what is at that path is to come along, or to be relayed.
func Lacks(c *kind.Check, path string) bool {
	_, ok := c.LackingIndex[path]
	return ok || slices.Contains(c.LackingLogs, path) || c.Storage.Mirrors(path)
}

func isLink(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().Type() == os.ModeSymlink
}

// look opens what this host has at the path of a file to be looked at, and remembers it for who opens it later.
func look(c *kind.Check, f *image.File) (fd int, st unix.Stat_t, err error) {
	seen := c.Seen
	if seen == nil {
		seen = kind.NewSeen(c.Rights) // nobody will
	}
	if fd, err = seen.Look(f); err != nil {
		return fd, st, err
	}
	if err = unix.Fstat(fd, &st); err != nil {
		unix.Close(fd)
		return -1, st, &os.PathError{Op: "stat", Path: f.Path, Err: err}
	}
	return fd, st, nil
}

// ownIdentity describes the file that this host has at a path.
func ownIdentity(c *kind.Check, f *image.File) (*image.Identity, error) {
	fd, st, err := look(c, f)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	id := &image.Identity{Device: st.Dev, Inode: st.Ino, Mode: st.Mode, Bytes: st.Size, MTime: st.Mtim.Nano()}
	if st.Mode&unix.S_IFMT == unix.S_IFLNK {
		to, err := os.Readlink(f.Path)
		id.Digest = []byte(to)
		return id, err
	}
	path := kind.DescriptorPath(fd)
	var fs unix.Statfs_t
	if err := unix.Fstatfs(fd, &fs); err != nil {
		return nil, err
	}
	id.FSType = fs.Type
	if handle, _, err := unix.NameToHandleAt(fd, "", unix.AT_EMPTY_PATH); err == nil {
		id.Handle = handle.Bytes()
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG || f.Identity.Written || sameFile(&c.Source, &c.Host, f.Identity, id) ||
		len(f.Identity.Digest) == 0 || id.Bytes != f.Identity.Bytes || f.Identity.Listed && id.MTime == f.Identity.MTime {
		return id, nil // it is the same, or another one, whatever is in it
	}
	if f.Identity.Mapped {
		if id.Digest = c.Digests.BuildID(path, &st); len(id.Digest) > 0 {
			return id, nil
		}
	}
	if c.Frozen && st.Size > MaxFrozenDigested {
		return id, nil
	}
	id.Digest, err = c.Digests.Of(c.Ctx, path, &st)
	return id, err
}

// ReadAhead reads what the content of decides, several files at a time. What fails does so again when it is told.
func ReadAhead(c *kind.Check) {
	_ = kind.InParallel(len(c.Image.Files), func(i int) error {
		if f := &c.Image.Files[i]; f.Identity != nil {
			_, _ = ownIdentity(c, f)
		}
		return nil
	})
}

// Comes reports whether a path will be there when the process runs, though it is not yet.
func Comes(c *kind.Check, path string) bool {
	return Lacks(c, path) || c.Storage.Stale.Disposable(path) && c.Image.Workload.Container() || slices.ContainsFunc(c.Lacking, func(f *image.File) bool { return strings.HasPrefix(f.Path, path+"/") }) ||
		slices.ContainsFunc(c.Storage.Directories, func(dir string) bool { return strings.HasPrefix(dir, path+"/") })
}

// CheckCarried says what goes along, and whether there is room for it.
func CheckCarried(c *kind.Check) {
	checkPublishing(c)
	checkSpace(c)
	var names, nfs []string
	var held uint64
	for _, f := range c.Lacking {
		id := f.Identity
		if id.Listed && id.Mode&unix.S_IFMT != unix.S_IFREG {
			continue
		}
		if f.Kind == image.FileDirectory {
			if !carriesDirectoryOf(c, f.Path) {
				c.Warn(migrate.CodeCarried, "", "directory %s is created on the destination with only the files that the process has open or mapped", f.Path)
			}
			continue
		}
		names = append(names, f.Path)
		held += id.Held
		dir := stage.NearestDirectory(f.Path)
		if id.ACL != "" {
			switch _, err := unix.Getxattr(dir, id.ACL, nil); {
			case !errors.Is(err, unix.EOPNOTSUPP):
			case id.ACL == fsmeta.NFSACL:
				nfs = append(nfs, f.Path)
			default:
				c.Block(migrate.CodeCarried, "enable ACLs on the destination's file system, or copy the file beforehand", "%s has an access control list, which the file system of %s on the destination does not support", f.Path, dir)
			}
		}
	}
	if len(nfs) > 0 {
		c.Warn(migrate.CodeCarried, "", "NFSv4 access control lists are not preserved (file modes are): %s", someOf(nfs))
	}
	if len(names) == 0 {
		return
	}
	again := ""
	if slices.ContainsFunc(c.Lacking, func(f *image.File) bool { return f.Identity.Memory }) {
		again += "; those in " + posixMemory + " are removed from the source"
	}
	copied := "are copied to the destination, where their inode numbers change"
	if len(names) == 1 {
		copied = "is copied to the destination, where its inode number changes"
	}
	c.Warn(migrate.CodeCarried, "", "%s (%d MiB) %s%s: %s", fileCount(len(names)), (held+1<<20-1)>>20, copied, again, someOf(names))
}

func fileCount(n int) string {
	if n == 1 {
		return "1 file"
	}
	return fmt.Sprint(n, " files")
}

// someOf names the first ones, and says how many more there are.
func someOf(names []string) string { return listOf(names, 5) }

func listOf(names []string, named int) string {
	text := strings.Join(names[:min(named, len(names))], ", ")
	if more := len(names) - named; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
