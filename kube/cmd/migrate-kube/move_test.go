package main

import (
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

func TestSuccessHidesInformationalWarnings(t *testing.T) {
	warnings := []v1alpha1.Finding{{Code: "recreated", Detail: "new UID"}, {Code: "recreated", Detail: "stale variable", Hint: "restart"}}
	for phase, want := range map[v1alpha1.Phase]string{
		v1alpha1.Checked:   "warning: new UID\nwarning: stale variable (restart)\n",
		v1alpha1.Succeeded: "warning: stale variable (restart)\n",
	} {
		var out strings.Builder
		if listWarnings(&out, &v1alpha1.Status{Phase: phase, Warnings: warnings}); out.String() != want {
			t.Errorf("%s: got %q, want %q", phase, &out, want)
		}
	}
}
