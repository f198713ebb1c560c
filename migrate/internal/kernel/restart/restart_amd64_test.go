package restart

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"
)

func TestClassify(t *testing.T) {
	const address, unknown = 0x7ffd1234, 0
	for _, tt := range []struct {
		function string
		first    uint64
		want     int
	}{
		{"futex_do_wait", address, unix.SYS_FUTEX},
		{"poll_schedule_timeout.constprop.0", 0, unix.SYS_POLL},
		{"__do_sys_restart_syscall", address, unix.SYS_NANOSLEEP},
		{"__do_sys_restart_syscall", unix.CLOCK_BOOTTIME, unix.SYS_CLOCK_NANOSLEEP},
		{"do_cpu_nanosleep", 0xfffffffa, unix.SYS_CLOCK_NANOSLEEP},
		{"0", address, unknown},
		{"do_signal_stop", address, unknown},
		{"ptrace_stop", address, unknown},
		{"do_freezer_trap", address, unknown},
		{"get_signal", address, unknown},
	} {
		if got, ok := classify(tt.function, tt.first); got != tt.want || ok != (tt.want != unknown) {
			t.Errorf("classify(%q, %#x) = %d, %t; want %d", tt.function, tt.first, got, ok, tt.want)
		}
	}
}

func FuzzParseArguments(f *testing.F) {
	f.Add("219 0x7ffd 0x1 0xffffffffffffffff 0x0 0x0 0x0 0x7ffd1234 0x7f0012345678\n")
	f.Add("running\n")
	f.Add("-1 0x7ffd1234 0x7f0012345678\n")
	f.Fuzz(func(t *testing.T, text string) {
		args, _ := parseArguments(text)
		formatted := fmt.Sprintf("219 %#x %#x %#x %#x %#x %#x", args[0], args[1], args[2], args[3], args[4], args[5])
		if again, ok := parseArguments(formatted); again != args || !ok {
			t.Errorf("%q parses as %#x, %t", formatted, again, ok)
		}
	})
}
