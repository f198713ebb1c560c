package task

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/lease"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/vdso"
	"github.com/pagurus-project/pagurus/parasite"
)

// LocalHost describes this machine. It looks at an empty process of its own
// making, since the processor's vector state and the vDSO are the same in all.
func LocalHost(ctx context.Context) (image.Host, error) {
	lease.Prepare()
	var h image.Host
	var uts unix.Utsname
	if err := unix.Uname(&uts); err != nil {
		return h, err
	}
	h.Kernel = unix.ByteSliceToString(uts.Release[:])
	h.Name = unix.ByteSliceToString(uts.Nodename[:])
	var err error
	if h.BootID, err = kind.BootID(); err != nil {
		return h, err
	}
	tracer := parasite.NewTracer()
	p, err := tracer.Launch(ctx)
	if err == nil {
		err = describeShell(p, &h)
	}
	if err = errors.Join(err, tracer.Close()); err != nil {
		return h, fmt.Errorf("reading CPU and vDSO details from an empty process: %w", err)
	}
	return h, nil
}

func describeShell(p *parasite.Process, h *image.Host) (err error) {
	if h.CPU, err = describeCPU(p.First()); err != nil {
		return err
	}
	parts, err := kind.KernelMappings(p.PID())
	if err != nil {
		return err
	}
	for _, m := range parts {
		h.VDSO.Parts = append(h.VDSO.Parts, image.VDSOPart{Name: m.Name, Offset: m.Start - parts[0].Start, Bytes: m.Bytes()})
		if m.Name == "[vdso]" {
			content := make([]byte, m.Bytes())
			if err := p.ReadMemory(uintptr(m.Start), content); err != nil {
				return err
			}
			digest := sha256.Sum256(content)
			h.VDSO.Digest, h.VDSO.Code = digest[:], content
		}
	}
	return nil
}

// CheckHost compares the machines: what a program has found out about its
// processor and its vDSO must still be true.
func CheckHost(c *kind.Check) {
	checkCPU(c)
	checkKernel(c)
}

// checkKernel finds out whether a program that was born under the source's kernel can go on under this one.
func checkKernel(c *kind.Check) {
	if !c.Source.VDSO.Same(&c.Host.VDSO) {
		if _, err := vdso.Redirect(c.Source.VDSO.Code, c.Host.VDSO.Code, 0); err != nil {
			c.Block(migrate.CodeVDSO, "run the same kernel on both hosts", "the vDSO of the destination's kernel (%s) cannot replace that of the source (%s): %v", c.Host.Kernel, c.Source.Kernel, err)
		}
	}
	if olderKernel(c.Host.Kernel, c.Source.Kernel) {
		c.Warn(migrate.CodeDegraded, "", "the destination's kernel (%s) is older than the source's (%s) and may lack system calls that the process has already detected", c.Host.Kernel, c.Source.Kernel)
	}
}

// olderKernel compares the first two numbers of releases (uname(2)).
func olderKernel(a, b string) bool {
	var of [2][2]int
	for i, release := range []string{a, b} {
		if _, err := fmt.Sscanf(release, "%d.%d", &of[i][0], &of[i][1]); err != nil {
			return false
		}
	}
	return slices.Compare(of[0][:], of[1][:]) < 0
}
