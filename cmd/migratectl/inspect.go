package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/trust"
)

// A checkpointSummary is the output of inspect.
type checkpointSummary struct {
	checkpoint.About
	Kernel      string         `json:"kernel"`
	FileBytes   uint64         `json:"file_bytes"`
	MemoryBytes uint64         `json:"memory_bytes"`
	Connections int            `json:"external_connections"`
	Processes   []savedProcess `json:"processes"`
	Files       []requiredFile `json:"required_files"`
	Intact      bool           `json:"intact"`
	Problem     string         `json:"problem,omitempty"`
	Signer      string         `json:"signer,omitempty"`
	Trusted     bool           `json:"trusted"`
	untrusted   error
}

type savedProcess struct {
	PID         int    `json:"pid"`
	PPID        int    `json:"ppid"`
	Name        string `json:"name"`
	Threads     int    `json:"threads"`
	Descriptors int    `json:"descriptors"`
	MemoryBytes uint64 `json:"memory_bytes"`
}

type requiredFile struct {
	Path    string `json:"path"`
	Kind    string `json:"kind"`
	Bytes   uint64 `json:"bytes"`
	Written bool   `json:"written"`
}

func newInspect(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "inspect FILE",
		Short: "Describe and verify a checkpoint file",
		Long: `Shows a checkpoint's origin, processes and sizes, and the files that must exist where it
is restored. It reads the whole file to verify its checksums and signatures, and checks
the signer against the CA in --ca. It does not contact the cluster.

The exit code is 2 if the file is damaged, modified or not a supported checkpoint.`,
		Example: "  migratectl inspect count.checkpoint",
		Args:    one("FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			file, err := os.Open(args[0])
			if err != nil {
				return err
			}
			defer file.Close()
			defer context.AfterFunc(cmd.Context(), func() { file.Close() })()
			var c checkpointSummary
			var read atomic.Uint64
			in := io.TeeReader(file, counting{&read})
			problem := c.read(in, s.files().CA)
			if _, unreadable := errors.AsType[*fs.PathError](problem); unreadable {
				return cmp.Or(cmd.Context().Err(), problem)
			}
			if c.Intact = problem == nil; !c.Intact {
				c.Problem, c.Trusted = oneLine(problem.Error()), false
				problem = &exitError{exitRefused, fmt.Errorf("%s: %s", args[0], c.Problem)}
			}
			c.FileBytes = read.Load() // a pipe has no size
			if info, err := file.Stat(); err == nil {
				c.FileBytes = max(c.FileBytes, uint64(info.Size()))
			}
			return cmp.Or(s.output(cmd).write(c, c.print), problem)
		},
	}
}

// read fills in as much of the summary as precedes the first error.
func (c *checkpointSummary) read(in io.Reader, ca string) error {
	file, err := checkpoint.NewReader(in)
	if err != nil {
		return err
	}
	c.About = file.About
	signed := false
	err = file.Authenticate(func(certificate []byte) (func(digest, signature []byte) error, error) {
		signed = true
		author, err := trust.ParseAuthor(certificate)
		if err != nil {
			return nil, err
		}
		c.Signer = author.Identity.String()
		c.untrusted = cmp.Or(author.IssuedBy(ca), trust.AllowOnly(trust.Identity{Role: trust.RoleAgent, Name: c.Host})(author.Identity))
		c.Trusted = c.untrusted == nil
		return author.Verify, nil
	})
	if signed && err != nil {
		return err
	}
	tree, err := image.Decode(file.Inventory, nil)
	if err != nil {
		return err
	}
	c.describe(tree)
	if _, err := io.Copy(io.Discard, file); err != nil {
		return err
	}
	if _, err := io.ReadFull(in, make([]byte, 1)); !errors.Is(err, io.EOF) {
		return cmp.Or(err, fmt.Errorf("%w: unexpected data after the last section", checkpoint.ErrDamaged))
	}
	return nil
}

func (c *checkpointSummary) describe(tree *image.Image) {
	c.Kernel, c.MemoryBytes = tree.Host.Kernel, tree.Held()
	files := map[string]requiredFile{}
	for _, p := range tree.Processes {
		c.Processes = append(c.Processes, savedProcess{p.PID, p.PPID, p.Threads[0].Name, len(p.Threads), len(p.Descriptors), p.Memory.Resident})
		for _, dir := range []string{p.Root, p.Cwd} {
			if dir != "" && dir != "/" && (dir != p.Cwd || p.CwdRemoved == nil) {
				files[dir] = requiredFile{Path: dir, Kind: string(image.FileDirectory)}
			}
		}
	}
	for _, f := range tree.Files {
		if f.Cut != nil {
			c.Connections++
		}
		if f.Identity != nil && f.Path != "" && !f.Carried {
			files[f.Path] = requiredFile{f.Path, string(f.Kind), uint64(f.Identity.Bytes), f.Identity.Written || files[f.Path].Written}
		}
	}
	c.Files = slices.SortedFunc(maps.Values(files), func(a, b requiredFile) int { return cmp.Compare(a.Path, b.Path) })
}

func (c *checkpointSummary) print(w io.Writer) {
	if len(c.Processes) == 0 {
		return
	}
	signature := "none; restore needs --unverified"
	switch {
	case !c.Intact:
		signature = "not verified"
	case c.Trusted:
		signature = c.Signer + ", issued by this cluster's CA"
	case c.Signer != "":
		signature = fmt.Sprintf("%s, not verified against a CA (see --ca): %v", c.Signer, c.untrusted)
	}
	field(w, "Command", "%s", c.Command)
	field(w, "Origin", "process %d on %s, Linux %s", c.PID, c.Host, c.Kernel)
	field(w, "Taken", "%s by migrate-agent %s", c.Taken.Local().Format(time.DateTime+" MST"), c.Program)
	field(w, "Size", "%s file, %s of memory", size(c.FileBytes), size(c.MemoryBytes))
	field(w, "Integrity", "%s", cmp.Or(c.Problem, "all checksums match"))
	field(w, "Signature", "%s", signature)
	if c.Connections > 0 {
		field(w, "Connections", "%d external; restore needs --drop-connections", c.Connections)
	}
	var processes, files [][]string
	for _, p := range c.Processes {
		processes = append(processes, []string{strconv.Itoa(p.PID), strconv.Itoa(p.PPID), strconv.Itoa(p.Threads), strconv.Itoa(p.Descriptors), size(p.MemoryBytes), p.Name})
	}
	for _, f := range c.Files {
		length, access := "-", "read"
		if f.Kind == string(image.FileRegular) {
			length = size(f.Bytes)
		}
		if f.Written {
			access = "write"
		}
		files = append(files, []string{f.Path, f.Kind, length, access})
	}
	fmt.Fprintln(w)
	table(w, []string{"PID", "PPID", "THREADS", "DESCRIPTORS", "MEMORY", "NAME"}, processes)
	fmt.Fprintln(w)
	table(w, []string{"REQUIRED FILE", "TYPE", "SIZE", "ACCESS"}, files)
}
