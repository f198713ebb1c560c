package procfs

import (
	"os"
	"testing"
)

func TestRollup(t *testing.T) {
	const rollup = "559374053000-7ffd2725a000 ---p 00000000 00:00 0    [rollup]\nPss:     206 kB\nPss_Anon:    116 kB\nPrivate_Dirty:    20 kB\nSwap:   9 kB\nSwapPss:   3 kB\n"
	if r, err := parseRollup(rollup); r != (Rollup{Own: 23 << 10, Share: 119 << 10}) || err != nil {
		t.Errorf("%+v, %v", r, err)
	}
	for _, wrong := range []string{"", "Pss_Anon: 1 kB\n", "Pss_Anon: x kB\nPrivate_Dirty: 1 kB\nSwapPss: 1 kB\n"} {
		if _, err := parseRollup(wrong); err == nil {
			t.Errorf("%q is accepted", wrong)
		}
	}
	if r, err := (Process{PID: os.Getpid()}).Rollup(); r.Own == 0 || r.Share == 0 || err != nil {
		t.Errorf("of this process: %+v, %v", r, err)
	}
}
