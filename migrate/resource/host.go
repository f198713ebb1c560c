package resource

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lease"
	"github.com/pagurus-project/pagurus/migrate/procfs"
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
	if h.BootID, err = bootID(); err != nil {
		return h, err
	}
	cpus, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return h, err
	}
	h.CPU.Vendor, h.CPU.Flags = parseCPUInfo(string(cpus))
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

// bootID is another one each time a kernel starts.
func bootID() (string, error) {
	text, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(text)), err
}

// parseCPUInfo reads the vendor and the features, sorted, of the first processor
// in /proc/cpuinfo.
func parseCPUInfo(text string) (vendor string, flags []string) {
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(line, ":")
		switch strings.TrimSpace(name) {
		case "vendor_id":
			vendor = strings.TrimSpace(value)
		case "flags":
			flags = strings.Fields(value)
			slices.Sort(flags)
			return vendor, slices.Compact(flags)
		}
	}
	return vendor, nil
}

// xstateMaskOffset is where in the XSAVE area the kernel puts XCR0 for readers
// of NT_X86_XSTATE (USER_XSTATE_XCR0_WORD, arch/x86/include/asm/user.h).
const xstateMaskOffset = 464

func describeShell(p *parasite.Process, h *image.Host) error {
	state, err := p.First().XState()
	if err != nil {
		return err
	}
	h.CPU.XStateBytes = len(state)
	if len(state) >= xstateMaskOffset+8 {
		h.CPU.XStateMask = binary.LittleEndian.Uint64(state[xstateMaskOffset:])
	}
	parts, err := KernelMappings(p.PID())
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

// KernelMappings are the special mappings of a process, in address order.
func KernelMappings(pid int) ([]image.Mapping, error) {
	vmas, err := procfs.Process{PID: pid}.Maps()
	if err != nil {
		return nil, err
	}
	var all []image.Mapping
	for i := range vmas {
		if v := &vmas[i]; IsKernelMapping(v.Name) {
			all = append(all, image.Mapping{
				AddressRange: image.AddressRange{Start: v.Start, End: v.End}, Prot: v.Prot,
				Backing: image.BackingKernel, File: image.None, Object: image.None, Name: v.Name,
			})
		}
	}
	return all, nil
}

// IsKernelMapping reports whether a mapping of that name is the vDSO or its data.
func IsKernelMapping(name string) bool {
	return name == "[vdso]" || strings.HasPrefix(name, "[vvar")
}

// ignoredFlags are features that no program can use.
var ignoredFlags = wordSet(`
	pse pge mtrr pat pse36 mce mca apic x2apic smep smap pcid invpcid tsc_deadline_timer tsc_adjust wbnoinvd amd_ppin
	vmx svm npt lbrv vnmi hypervisor md_clear flush_l1d arch_capabilities spec_ctrl intel_stibp
`, // What the kernel tells of itself, or has found out about the processor by other means: another kernel says something else of the same one
	// (words 3, 7, 8 and 11 of arch/x86/include/asm/cpufeatures.h).
	`constant_tsc nonstop_tsc nonstop_tsc_s3 tsc_reliable tsc_known_freq art arch_perfmon pebs bts rep_good nopl cpuid xtopology acc_power up
	extd_apicid amd_dcm aperfmperf rapl amd_lbr_v2
	cpuid_fault cpb epb cat_l3 cat_l2 cdp_l3 cdp_l2 invpcid_single hw_pstate proc_feedback pti retpoline intel_ppin ssbd virt_ssbd mba ibrs ibpb
	stibp ibrs_enhanced perfmon_v2
	tpr_shadow flexpriority ept ept_ad vpid vmmcall
	cqm_llc cqm_occup_llc cqm_mbm_total cqm_mbm_local split_lock_detect per_thread_mba user_shstk
`)

func wordSet(lists ...string) map[string]bool {
	all := make(map[string]bool)
	for word := range strings.FieldsSeq(strings.Join(lists, " ")) {
		all[word] = true
	}
	return all
}

// checkHost compares the machines: what a program has found out about its
// processor and its vDSO must still be true.
func checkHost(c *Check) {
	var missing []string
	for _, flag := range c.Source.CPU.Flags {
		if _, found := slices.BinarySearch(c.Host.CPU.Flags, flag); !found && !ignoredFlags[flag] {
			missing = append(missing, flag)
		}
	}
	if len(missing) > 0 {
		c.Block(migrate.CodeCPU, "choose a host with the same kind of processor", "the processor there lacks %s", strings.Join(missing, " "))
	}
	if lost := c.Source.CPU.XStateMask &^ c.Host.CPU.XStateMask; lost != 0 {
		c.Block(migrate.CodeCPU, "choose a host with the same kind of processor", "the processor there lacks vector state %#x", lost)
	}
	checkKernel(c)
}

// checkKernel finds out whether a program that was born under the source's kernel can go on under this one.
func checkKernel(c *Check) {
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
