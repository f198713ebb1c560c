package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// commandGroups orders the top-level help by task.
var commandGroups = []struct{ title, commands string }{
	{"Set up a cluster:", "init join join-token doctor lab"},
	{"View the cluster:", "status ui hosts ps load events"},
	{"Migrate processes:", "check move watch show cancel migrations"},
	{"Save processes to files:", "checkpoint inspect restore"},
	{"Maintain hosts:", "drain drains undrain fence"},
	{"Configure placement and networking:", "address label policy limits balance hook"},
	{"Administer the cluster:", "servers tls token debug"},
}

func groupCommands(root *cobra.Command) {
	for _, group := range commandGroups {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for _, cmd := range root.Commands() {
			if slices.Contains(strings.Fields(group.commands), cmd.Name()) {
				cmd.GroupID = group.title
			}
		}
	}
}

// moveFlagGroups orders the flags of move and check. The last group takes the rest.
var moveFlagGroups = []struct{ title, flags string }{
	{"Common flags:", "to from unit container project pod with-address transfer-boot rehearse"},
	{"Flags that a refusal may ask for:", "carry-directory leave-directory set-aside carry-files with pids accept"},
	{"Downtime and bandwidth:", "max-downtime strict bandwidth auto-converge max-throttle mode max-rounds compress"},
	{"Connections and streams:", "drop-connections unix-sockets syslog stdio linger"},
	{"Other flags:", ""},
}

// groupMoveFlags makes a command's help list its flags by moveFlagGroups.
func groupMoveFlags(cmd *cobra.Command) {
	cmd.SetUsageFunc(func(cmd *cobra.Command) error {
		w := cmd.OutOrStderr()
		fmt.Fprintf(w, "Usage:\n  %s\n\nExamples:\n%s\n", cmd.UseLine(), cmd.Example)
		listed := make(map[string]bool)
		for _, group := range moveFlagGroups {
			flags := &pflag.FlagSet{} // unsorted
			add := func(f *pflag.Flag) {
				if f != nil && !listed[f.Name] {
					listed[f.Name] = true
					flags.AddFlag(f)
				}
			}
			for name := range strings.FieldsSeq(group.flags) {
				add(cmd.LocalFlags().Lookup(name))
			}
			if group.flags == "" {
				cmd.LocalFlags().VisitAll(add)
			}
			if flags.HasAvailableFlags() {
				fmt.Fprintf(w, "\n%s\n%s", group.title, flags.FlagUsages())
			}
		}
		_, err := fmt.Fprintf(w, "\nGlobal Flags:\n%s%s", cmd.InheritedFlags().FlagUsages(), helpFooter)
		return err
	})
}

const helpFooter = `
See "migratectl --help" for coordinator selection and exit codes.
`

// explainFlagError points to the help, and spells out a duration that Go cannot parse.
func explainFlagError(cmd *cobra.Command, err error) error {
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok && bad.GetFlag().Value.Type() == "duration" {
		err = fmt.Errorf("--%s %s", bad.GetFlag().Name, durationAdvice(bad.GetFlag().Name, bad.GetValue()))
	}
	return fmt.Errorf("%w (see \"%s --help\")", err, cmd.CommandPath())
}

func durationAdvice(flag, text string) string {
	n, unit, ok := splitQuantity(text)
	unit = strings.ToLower(unit)
	switch {
	case ok && unit == "" && (flag == "max-downtime" || flag == "timeout"):
		return fmt.Sprintf("%s needs a unit: write %[2]gms for milliseconds or %[2]gs for seconds", text, n)
	case ok && unit == "":
		return fmt.Sprintf("%s needs a unit: write %[2]gs for seconds, %[2]gm for minutes or %[2]gh for hours", text, n)
	case slices.Contains([]string{"d", "day", "days"}, unit):
		n, unit = 24*n, "h"
	}
	for _, names := range []string{"ms msec millis milliseconds", "s sec secs second seconds", "m min mins minute minutes", "h hr hrs hour hours"} {
		if names := strings.Fields(names); slices.Contains(names, unit) {
			return fmt.Sprintf("%q is not a duration: write %g%s", text, n, names[0])
		}
	}
	return fmt.Sprintf("%q is not a duration like 50ms, 1.5s or 2h30m", text)
}
