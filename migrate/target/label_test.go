package target_test

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// emptyProfile is what apparmor_parser makes of one without rules that only complains, for the program at a path
// (unpack_profile, security/apparmor/policy_unpack.c).
func emptyProfile(path string) []byte {
	const number, name, text, begin, end = 2, 4, 5, 7, 8
	word := func(kind byte, s string) []byte {
		return append(binary.LittleEndian.AppendUint16([]byte{kind}, uint16(len(s)+1)), s+"\x00"...)
	}
	numbers := func(all ...byte) (b []byte) {
		for _, n := range all {
			b = append(b, number, n, 0, 0, 0)
		}
		return b
	}
	return slices.Concat(word(name, "version"), numbers(5), word(name, "profile"), []byte{begin}, word(text, path),
		word(name, "flags"), []byte{begin}, numbers(0, 1, 0), []byte{end}, // hat, mode, audit
		numbers(0, 0, 0, 0), []byte{end}) // capabilities
}

// All threads of a program are in its profile of AppArmor after a move.
func TestMoveConfined(t *testing.T) {
	const apparmor = "/sys/kernel/security/apparmor/"
	if !exists(apparmor) {
		t.Skip("this kernel has no AppArmor; that of make test-vm has")
	}
	host, dir := newSource(t), t.TempDir()
	program := buildWorkload(t, dir)
	if err := os.WriteFile(apparmor+".load", emptyProfile(program), 0); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.WriteFile(apparmor+".remove", []byte(program), 0); err != nil {
			t.Error(err)
		}
	})
	w := &workload{t: t, question: filepath.Join(dir, "question")}
	w.pid = startProgram(t, filepath.Join(dir, "log"), program, "memory", "-size", "4MiB", "-ask", w.question)
	w.ask()
	move(t, host, w.pid, migrate.Options{}.WithDefaults())
	w.ask()
	threads, _ := filepath.Glob("/proc/[0-9]*/task/*") // the pattern is well-formed
	threads = slices.DeleteFunc(threads, func(thread string) bool {
		exe, _ := os.Readlink(thread + "/exe") // the original has none any more
		return exe != program
	})
	if len(threads) < 2 {
		t.Fatalf("its threads: %v", threads)
	}
	for _, thread := range threads {
		if label, err := os.ReadFile(thread + "/attr/current"); strings.TrimSpace(string(label)) != fmt.Sprint(program, " (complain)") {
			t.Errorf("%s is %q, %v", thread, label, err)
		}
	}
}
