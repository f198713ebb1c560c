package task

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// Keyrings handles keys that the kernel keeps for a thread, a process or a session (keyrings(7)). They have other numbers on
// another host, and the kernel does not tell all of them: they stay behind. The tree has a session keyring of its own
// there, with nothing in it. To look for them changes nothing, but takes a while: preflight does.
var Keyrings = kind.Process{
	Name:    "keyrings",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		if !d.Inspect {
			return nil
		}
		tasks, err := d.Readers.Tasks.Tasks(d.Proc)
		if err != nil {
			return err
		}
		rings := make(map[int]int) // with a thread that has it
		for _, task := range tasks {
			if task.SessionKeyring != 0 {
				rings[task.SessionKeyring] = d.First()
			}
			if task.PortLevel != 0 {
				d.Block(migrate.CodeProcessState, "restart the program without I/O port access", "a thread of process %d has access to all I/O ports (iopl(2))", d.Proc.PID)
			}
		}
		for t := range d.Distinct(nil) {
			tid := t.TID
			b := d.Batch(tid)
			for _, own := range []int{unix.KEY_SPEC_THREAD_KEYRING, unix.KEY_SPEC_PROCESS_KEYRING} {
				get := b.Call(unix.SYS_KEYCTL, unix.KEYCTL_GET_KEYRING_ID, uintptr(own), 0)
				d.Then(func() error {
					if id, err := b.Result(get); err == nil {
						rings[int(id)] = tid
					}
					return nil
				})
			}
		}
		d.Then(func() error {
			var left []string
			for id, tid := range rings {
				keys, err := keysOf(d, tid, id)
				if err != nil {
					return fmt.Errorf("reading keyring %d: %w", id, err)
				}
				left = append(left, keys...)
			}
			if len(left) > 0 {
				slices.Sort(left)
				d.BlockUnless(d.Consent, migrate.CodeDegraded, "make the program reacquire its keys after the migration", "process %d has kernel keys (keyctl show) that are not migrated: %s", d.Proc.PID, strings.Join(slices.Compact(left), ", "))
			}
			return nil
		})
		return nil
	},
}

// hiddenKeys stands for what a thread has and may not look at.
const hiddenKeys = "keys that it has no permission to view"

// keysOf tells of the keys in a keyring of a thread's what would be missed.
func keysOf(d *kind.ProcessDump, tid, ring int) ([]string, error) {
	const most, description = 64, 256
	b := d.Target.Thread(tid).Batch(d.Ctx)
	list := b.Space(4 * most)
	read := b.Call(unix.SYS_KEYCTL, unix.KEYCTL_READ, uintptr(ring), list, 4*most)
	if err := b.Run(d.Ctx); err != nil {
		return nil, err
	}
	n, err := b.Result(read)
	switch {
	case errors.Is(err, unix.ENOKEY), errors.Is(err, unix.EKEYREVOKED), errors.Is(err, unix.EKEYEXPIRED):
		return nil, nil // it is of no use any more
	case errors.Is(err, unix.EACCES):
		return []string{hiddenKeys}, nil
	case err != nil:
		return nil, err
	}
	serials := b.Read(list, 4*min(int(n)/4, most))
	b = d.Target.Thread(tid).Batch(d.Ctx)
	var texts []uintptr
	for ; len(serials) > 0; serials = serials[4:] {
		text := b.Space(description)
		b.Call(unix.SYS_KEYCTL, unix.KEYCTL_DESCRIBE, uintptr(binary.NativeEndian.Uint32(serials)), text, description)
		texts = append(texts, text)
	}
	if err := b.Run(d.Ctx); err != nil {
		return nil, err
	}
	var all []string
	for call, text := range texts {
		if _, err := b.Result(call); err != nil {
			all = append(all, hiddenKeys)
		} else if name := missedKey(unix.ByteSliceToString(b.Read(text, description))); name != "" {
			all = append(all, name)
		}
	}
	return all, nil
}

// missedKey is the type and the name of a key that keyctl(2) describes as "type;uid;gid;permissions;name", if a program
// would miss it: its user's keyring is another one on each host, and the number that systemd gives each start of a
// service is in its environment, too.
func missedKey(description string) string {
	parts := strings.SplitN(description, ";", 5)
	if len(parts) < 5 || parts[0] == "keyring" && strings.HasPrefix(parts[4], "_uid") || parts[4] == "invocation_id" {
		return ""
	}
	return parts[0] + " " + parts[4]
}

// LeaveKeyring has a shell, and all that it clones, have an empty session keyring instead of the agent's.
func LeaveKeyring(ctx context.Context, shell *parasite.Process) error {
	_, err := shell.First().Syscall(ctx, unix.SYS_KEYCTL, unix.KEYCTL_JOIN_SESSION_KEYRING, 0)
	if errors.Is(err, unix.ENOSYS) {
		return nil // a kernel without keys
	}
	if err != nil {
		return fmt.Errorf("creating a session keyring: %w", err)
	}
	return nil
}
