package podnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

const retainProgram = "pagurus_retain"

// Offsets in struct bpf_sock_addr (include/uapi/linux/bpf.h).
const userIP4, userIP6 = 4, 8

// Retain substitutes a pod's current address when a process of a cgroup binds, connects or sends to a former one. No socket
// ever has a former address, so the next migration is like the first. The effect replaces that of an earlier call, and ends with the cgroup.
func Retain(cgroup string, former []netip.Addr, current netip.Addr) error {
	dir, err := os.Open(cgroup)
	if err != nil {
		return err
	}
	defer dir.Close()
	for hook, mapped := range map[ebpf.AttachType]bool{
		ebpf.AttachCGroupInet4Bind: false, ebpf.AttachCGroupInet4Connect: false, ebpf.AttachCGroupUDP4Sendmsg: false,
		ebpf.AttachCGroupInet6Bind: true, ebpf.AttachCGroupInet6Connect: true,
	} {
		if err := replaceProgram(int(dir.Fd()), hook, substitute(former, current, mapped)); err != nil {
			return fmt.Errorf("keeping the pod's former addresses (%v): %w", hook, err)
		}
	}
	return nil
}

// substitute returns the program for IPv4 addresses, or for IPv4-mapped ones.
func substitute(former []netip.Addr, current netip.Addr, mapped bool) (code asm.Instructions) {
	word := func(b []byte) int32 { return int32(binary.NativeEndian.Uint32(b)) }
	at, full := int16(userIP4), current.As16()
	if mapped {
		for at = userIP6; at < userIP6+12; at += 4 {
			code = append(code, asm.LoadMem(asm.R2, asm.R1, at, asm.Word), asm.JNE.Imm32(asm.R2, word(full[at-userIP6:]), "allow"))
		}
	}
	code = append(code, asm.LoadMem(asm.R2, asm.R1, at, asm.Word))
	for _, a := range former {
		code = append(code, asm.JEq.Imm32(asm.R2, word(a.AsSlice()), "own"))
	}
	return append(code,
		asm.JNE.Imm32(asm.R2, word(full[12:]), "allow"),
		asm.Mov.Imm32(asm.R2, word(full[12:])).WithSymbol("own"),
		asm.StoreMem(asm.R1, at, asm.R2, asm.Word),
		asm.Mov.Imm(asm.R0, 1).WithSymbol("allow"),
		asm.Return())
}

// replaceProgram attaches without a link, so that the program outlives the agent.
func replaceProgram(cgroup int, hook ebpf.AttachType, code asm.Instructions) error {
	before, err := link.QueryPrograms(link.QueryOptions{Target: cgroup, Attach: hook})
	if err != nil {
		return err
	}
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: retainProgram, Type: ebpf.CGroupSockAddr, AttachType: hook, Instructions: code, License: "Apache-2.0"})
	if err != nil {
		return err
	}
	defer program.Close()
	if err := link.RawAttachProgram(link.RawAttachProgramOptions{Target: cgroup, Program: program, Attach: hook, Flags: unix.BPF_F_ALLOW_MULTI}); err != nil {
		return err
	}
	for _, old := range before.Programs {
		err = errors.Join(err, detachOwn(cgroup, hook, old.ID))
	}
	return err
}

func detachOwn(cgroup int, hook ebpf.AttachType, id ebpf.ProgramID) error {
	program, err := ebpf.NewProgramFromID(id)
	if err != nil {
		return err
	}
	defer program.Close()
	if info, err := program.Info(); err != nil || info.Name != retainProgram {
		return err
	}
	return link.RawDetachProgram(link.RawDetachProgramOptions{Target: cgroup, Program: program, Attach: hook})
}
