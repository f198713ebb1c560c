package manual

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"
)

func TestMarkdown(t *testing.T) {
	root := &cobra.Command{Use: "tool", Short: "Manage jobs"}
	root.PersistentFlags().Bool("json", false, "print JSON")
	stop := &cobra.Command{Use: "stop PID", Short: "Stop a job", Long: "Stops *one* job.\n", Example: "  tool stop 7", Run: func(*cobra.Command, []string) {}}
	stop.Flags().Int("tries", 3, "try `N` times")
	root.AddCommand(stop, Command(1))
	var got strings.Builder
	root.SetOut(&got)
	root.SetArgs([]string{"manual", "markdown"})
	if err := root.Execute(); err != nil {
		t.Fatal(err)
	}
	want := strings.ReplaceAll(`
## tool

Manage jobs.

'''text
Usage: tool [flags]

Flags:
      --json   print JSON
'''

- ['stop'](#tool-stop): Stop a job

### tool stop

Stop a job.

'''text
Usage: tool stop PID [flags]

Stops *one* job.

Examples:
  tool stop 7

Flags:
      --tries N   try N times (default 3)
'''
`, "'", "`")
	if diff := cmp.Diff(want, got.String()); diff != "" {
		t.Errorf("reference (-want +got):\n%s", diff)
	}
}
