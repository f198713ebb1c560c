package manual

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestPages(t *testing.T) {
	dir := t.TempDir()
	root := &cobra.Command{Use: "tool"}
	root.CompletionOptions.HiddenDefaultCmd = true
	root.PersistentFlags().Bool("json", false, "for programs")
	verb := &cobra.Command{Use: "verb PID", Short: "Do", Long: ".dot 'a\\b'\n\nas in\n  a  b", Run: func(*cobra.Command, []string) {}}
	verb.Flags().IntP("most", "m", 3, "at most `N`")
	root.AddCommand(verb, Command(8))
	root.SetArgs([]string{"manual", dir})
	if err := root.Execute(); err != nil {
		t.Fatal(err)
	}
	if pages, _ := filepath.Glob(dir + "/*"); len(pages) != 2 {
		t.Errorf("there are %v", pages)
	}
	page, err := os.ReadFile(dir + "/tool-verb.8")
	for _, want := range []string{
		"tool\\-verb \\- Do\n", "\n\\&.dot \\(aqa\\eb\\(aq\n", ".nf\nas in\n  a  b\n.fi\n", "\\fB\\-m, \\-\\-most N\\fR\nat most N (default 3)\n",
		"GLOBAL OPTIONS\n.TP\n\\fB\\-\\-json\\fR\nfor programs\n", ".BR tool (8)\n",
	} {
		if !strings.Contains(string(page), want) {
			t.Errorf("%v; there is no %q in:\n%s", err, want, page)
		}
	}
}
