package task

import "testing"

func TestChooseLabelStep(t *testing.T) {
	const loaded = "docker-default (enforce)\nnamed (complain)\nrunc (unconfined)\nweb//hat (enforce)\n"
	for _, tt := range []struct {
		label, own string
		hasProc    bool
		want       labelStep
	}{
		{"docker-default (enforce)", noProfile, true, enterProfile},
		{"docker-default (enforce)", noProfile, false, loseLabel},
		{"docker-default (enforce)", "agent (enforce)", true, loseLabel},
		{"docker-default (enforce)", "", true, loseLabel},
		{"default (enforce)", noProfile, true, loseLabel},
		{"named (enforce)", noProfile, true, loseLabel},
		{"web//hat (enforce)", noProfile, true, loseLabel},
		{"runc (unconfined)", noProfile, true, enterProfile},
		{"crun (unconfined)", noProfile, true, keepLabel},
		{"crun (unconfined)", "", true, keepLabel},
		{"crun (unconfined)", "agent (enforce)", true, loseLabel},
	} {
		if got := chooseLabelStep(tt.label, tt.own, loaded, tt.hasProc); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}
