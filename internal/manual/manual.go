// Package manual writes man pages and the CLI reference from what --help says, so that there is one text. Cobra's own generator takes that text for Markdown,
// and runs its tables and listings together. It keeps no state.
package manual

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Command is a hidden one that writes a page of some section for its program, and one for each command of that.
func Command(section int) *cobra.Command {
	command := &cobra.Command{
		Use:    "manual DIR",
		Short:  "Write man pages into a directory",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE:   func(cmd *cobra.Command, args []string) error { return write(cmd.Root(), section, args[0]) },
	}
	command.AddCommand(markdownCommand())
	return command
}

func write(cmd *cobra.Command, section int, dir string) error {
	for _, below := range cmd.Commands() {
		if below.IsAvailableCommand() {
			if err := write(below, section, dir); err != nil {
				return err
			}
		}
	}
	return os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s.%d", name(cmd), section)), page(cmd, section), 0o644)
}

func name(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") }

// page is in the language of man(7).
func page(cmd *cobra.Command, section int) []byte {
	w := &bytes.Buffer{}
	fmt.Fprintf(w, ".TH %s %d \"\" Pagurus\n.nh\n.ad l\n", escape(strings.ToUpper(name(cmd))), section)
	fmt.Fprintf(w, ".SH NAME\n%s \\- %s\n.SH SYNOPSIS\n%s\n", escape(name(cmd)), escape(cmd.Short), escape(cmd.UseLine()))
	prose(w, "DESCRIPTION", cmd.Long)
	cmd.InitDefaultHelpFlag()
	options(w, "OPTIONS", cmd.NonInheritedFlags())
	options(w, "GLOBAL OPTIONS", cmd.InheritedFlags())
	if cmd.HasAvailableSubCommands() {
		fmt.Fprintln(w, ".SH COMMANDS")
	}
	for _, below := range cmd.Commands() {
		if below.IsAvailableCommand() {
			fmt.Fprintf(w, ".TP\n.BR %s (%d)\n%s\n", escape(name(below)), section, escape(below.Short))
		}
	}
	prose(w, "EXAMPLES", cmd.Example)
	if cmd.HasParent() {
		fmt.Fprintf(w, ".SH SEE ALSO\n.BR %s (%d)\n", escape(name(cmd.Parent())), section)
	}
	return w.Bytes()
}

// prose is a section of paragraphs, of which those with an indented line keep their lines.
func prose(w *bytes.Buffer, heading, text string) {
	if text == "" {
		return
	}
	fmt.Fprintln(w, ".SH", heading)
	for paragraph := range strings.SplitSeq(strings.TrimRight(text, "\n"), "\n\n") {
		if strings.Contains("\n"+paragraph, "\n ") {
			fmt.Fprintf(w, ".PP\n.nf\n%s\n.fi\n", escape(paragraph))
		} else {
			fmt.Fprintf(w, ".PP\n%s\n", escape(paragraph))
		}
	}
}

func options(w *bytes.Buffer, heading string, flags *pflag.FlagSet) {
	if flags.HasAvailableFlags() {
		fmt.Fprintln(w, ".SH", heading)
	}
	flags.VisitAll(func(f *pflag.Flag) {
		one := pflag.NewFlagSet("", pflag.ContinueOnError)
		one.AddFlag(f)
		if form, usage, ok := strings.Cut(strings.TrimSpace(one.FlagUsages()), "  "); ok {
			fmt.Fprintf(w, ".TP\n\\fB%s\\fR\n%s\n", escape(form), escape(strings.TrimSpace(usage)))
		}
	})
}

var special = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "~", `\(ti`, "^", `\(ha`, "\n.", "\n\\&.")

// escape has a text printed as it is, so that it can be pasted into a shell.
func escape(text string) string { return special.Replace("\n" + text)[1:] }
