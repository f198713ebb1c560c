package lifecycle

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
)

// What findings are about (migrate.Finding.Subject) both hosts call by its place in the inventory.

// List lists what the inventory that was taken last consists of, and has the findings about descriptors name their files.
func List(d *kind.TreeDump) (all []migrate.Object) {
	m := d.Image
	links, files := make(map[image.Index]string), make(map[string]string)
	for link, opened := range d.Open {
		for _, o := range opened {
			links[o.Index] = link
		}
	}
	for i := range m.Processes {
		p := &m.Processes[i]
		all = append(all, migrate.Object{Kind: "process", PID: p.PID, Name: p.Threads[0].Name, Subject: kind.ProcessSubject(i)})
		all = append(all, listParts(m, p)...)
		for _, at := range p.Descriptors {
			o := describeFile(m, &m.Files[at.File], links[at.File])
			o.PID, o.FD, o.Subject = p.PID, &at.FD, kind.FileSubject(at.File)
			all, files[kind.Place{PID: p.PID, FD: at.FD}.Subject()] = append(all, o), o.Subject
		}
	}
	for _, findings := range [][]migrate.Finding{d.Blockers, d.Warnings} {
		for i := range findings {
			findings[i].Subject = cmp.Or(files[findings[i].Subject], findings[i].Subject)
		}
	}
	for i := range m.Semaphores {
		all = append(all, migrate.Object{Kind: "semaphores", Name: strconv.Itoa(m.Semaphores[i].ID)})
	}
	for i := range m.Queues {
		all = append(all, migrate.Object{Kind: "message-queue", Name: strconv.Itoa(m.Queues[i].ID)})
	}
	for _, p := range m.Addresses {
		all = append(all, migrate.Object{Kind: "service-address", Name: p.String()})
	}
	return all
}

// listParts lists what a process has beside descriptors. What is mapped in several pieces comes once.
func listParts(m *image.Image, p *image.Process) (all []migrate.Object) {
	listed := make(map[migrate.Object]bool)
	add := func(kind, subject, format string, args ...any) {
		if o := (migrate.Object{Kind: kind, PID: p.PID, Name: fmt.Sprintf(format, args...), Subject: subject}); !listed[o] {
			all, listed[o] = append(all, o), true
		}
	}
	for i := range p.Threads[1:] {
		add("thread", "", "%d %s", p.Threads[i+1].TID, p.Threads[i+1].Name)
	}
	for _, e := range p.Ended {
		add("zombie", "", "%d", e.PID)
	}
	for _, t := range p.Timers {
		add("timer", "", "%d", t.ID)
	}
	for _, a := range p.Memory.AIO {
		add("aio", "", "%#x", a.Ring.Start)
	}
	for _, l := range p.Locks {
		add("lock", kind.FileSubject(l.File), "%s", m.Files[l.File].Path)
	}
	add("memory", "", "%d KiB", p.Memory.Resident>>10)
	for i := range p.Memory.Mappings {
		switch mapping := &p.Memory.Mappings[i]; mapping.Backing {
		case image.BackingFile:
			add("mapping", kind.FileSubject(mapping.File), "%s", m.Files[mapping.File].Path)
		case image.BackingObject:
			o := &m.Objects[mapping.Object]
			add(string(o.Kind), "", "%s", cmp.Or(o.Name, fmt.Sprintf("%#x", mapping.Start)))
		}
	}
	return all
}

// describeFile tells the kind and the name of an open file, of which /proc says link.
func describeFile(m *image.Image, f *image.File, link string) migrate.Object {
	o := migrate.Object{Kind: string(f.Kind), Name: link}
	switch {
	case f.Kind == image.FileDevice && f.Path != link: // which stands in its place
		o.Kind = "other"
	case f.Kind == image.FileObject:
		o.Kind = string(m.Objects[f.Object].Kind)
	case f.Kind == image.FileSocket && len(m.Sockets[f.Socket].Name) > 0:
		o.Name = strings.ReplaceAll(string(m.Sockets[f.Socket].Name), "\x00", "@")
	case f.TCP != nil && f.TCP.Remote.IsValid():
		o.Name = fmt.Sprintf("%v with %v", f.TCP.Local, f.TCP.Remote)
	case netsock.LocalOf(f).IsValid():
		o.Name = netsock.LocalOf(f).String()
	}
	return o
}
