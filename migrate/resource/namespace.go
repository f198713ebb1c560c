package resource

import (
	"cmp"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// namespaceFile: a descriptor of a namespace (namespaces(7)). One of the host's own becomes the new host's.
var namespaceFile = fileKind{
	dump: nil, // found out by regularFile
	check: func(c *Check, f *image.File) {
		if _, err := os.Stat("/proc/self/ns/" + f.Path); err != nil {
			c.Block(migrate.CodeFileMissing, "make the program close the namespace descriptor, or choose a host that supports this namespace type", "the destination kernel does not support %s namespaces", f.Path)
		}
	},
	open: func(r *TreeRestore, f *image.File) (int, error) {
		pid := cmp.Or(f.Of, r.Init, os.Getpid())
		return unix.Open(procfs.Process{PID: pid}.Path("ns/"+f.Path), f.Flags|unix.O_CLOEXEC, 0)
	},
}

// dumpNamespace notes one that the host is in or, as each process that moves has a time namespace of its own, the process.
func (d *ProcessDump) dumpNamespace(o *openFile, f *image.File) error {
	f.Kind = image.FileNamespace
	f.Path, _, _ = strings.Cut(o.link, ":") // as in "net:[4026531840]"
	if theirs, err := d.Proc.Link("ns/" + f.Path); err == nil && theirs == o.link && f.Path == "time" {
		f.Of = d.Proc.PID
		return nil
	}
	ours, err := d.hostNamespace(f.Path)
	if err != nil {
		return fmt.Errorf("reading the namespaces of this host: %w", err)
	}
	if ours != o.link {
		d.Block(migrate.CodeNamespace, "make the program close it before the migration", "%v is %s, which is not one of the host's namespaces", o, o.link)
		return nil
	}
	d.Warn(migrate.CodeDegraded, "", "%v (%s) will refer to the destination's namespace", o, o.link)
	return nil
}
