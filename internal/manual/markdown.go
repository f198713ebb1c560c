package manual

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// markdownCommand prints the program's part of docs/cli.md.
func markdownCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "markdown",
		Short: "Print the reference for all commands as Markdown",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var b bytes.Buffer
			markdown(&b, cmd.Root())
			_, err := b.WriteTo(cmd.OutOrStdout())
			return err
		},
	}
}

// markdown writes one section for cmd and one for each command below it. Help
// text is laid out for a terminal, so it goes into a code block unchanged.
func markdown(b *bytes.Buffer, cmd *cobra.Command) {
	heading := "##"
	if cmd.HasParent() {
		heading = "###"
	}
	flags := cmd.NonInheritedFlags().FlagUsages()
	fmt.Fprintf(b, "\n%s %s\n\n%s.\n\n```text\nUsage: %s\n", heading, cmd.CommandPath(), cmd.Short, cmd.UseLine())
	for _, part := range []struct{ title, text string }{{"", cmd.Long}, {"Examples:\n", cmd.Example}, {"Flags:\n", flags}} {
		if part.text != "" {
			fmt.Fprintf(b, "\n%s%s\n", part.title, strings.TrimRight(part.text, "\n"))
		}
	}
	b.WriteString("```\n")

	var children []*cobra.Command
	for _, child := range cmd.Commands() {
		// Cobra's completion commands would repeat the same pages for each program.
		if child.IsAvailableCommand() && child.Name() != "completion" {
			children = append(children, child)
		}
	}
	if len(children) > 0 {
		b.WriteString("\n")
	}
	for _, child := range children {
		fmt.Fprintf(b, "- [`%s`](#%s): %s\n", child.Name(), name(child), child.Short)
	}
	for _, child := range children {
		markdown(b, child)
	}
}
