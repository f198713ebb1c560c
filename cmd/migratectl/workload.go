package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// A workloadName holds the flags that name a container or unit instead of a PID.
type workloadName struct{ container, unit string }

func (n *workloadName) addFlags(cmd *cobra.Command) {
	addName(cmd, "container", "`NAME` of a container, instead of a PID", func(name string) { n.container = name })
	addName(cmd, "unit", "`NAME` of a systemd service, instead of a PID", func(name string) { n.unit = name })
	cmd.MarkFlagsMutuallyExclusive("container", "unit")
}

// addName adds a flag that names a container or unit. It refuses an empty value, as from an unset shell variable.
func addName(cmd *cobra.Command, flag, usage string, set func(string)) {
	cmd.Flags().Func(flag, usage, func(name string) error {
		if name == "" {
			return errors.New("the name must not be empty")
		}
		set(name)
		return nil
	})
}

// name returns the workload's name as in migrate.Process, or nothing if no flag is set.
func (n *workloadName) name() string {
	switch {
	case n.container != "":
		return migrate.ContainerPrefix + n.container
	case n.unit != "":
		return migrate.UnitName(n.unit)
	}
	return ""
}

func (n *workloadName) args(cmd *cobra.Command, args []string) error {
	switch {
	case n.name() == "":
		return one("PID")(cmd, args)
	case len(args) > 0:
		return errors.New("a PID cannot be combined with --container or --unit")
	}
	return nil
}

// parse returns the PID argument or the workload's name.
func (n *workloadName) parse(args []string) (pid int, workload string, err error) {
	if workload = n.name(); workload == "" {
		pid, err = parsePID(args[0])
	}
	return pid, workload, err
}

func addTransferBoot(cmd *cobra.Command, o *migrate.Options) {
	cmd.Flags().BoolVar(&o.TransferBoot, "transfer-boot", false, "if a unit starts at boot, make it start on the destination and not on the source")
}

// addWorkloads adds the flags that select containers and units by patterns.
func addWorkloads(cmd *cobra.Command, patterns *[]string, verb string) {
	add := func(kind, what string, name func(string) string) {
		addName(cmd, kind, verb+" "+what+" whose names match `PATTERN`, such as 'web-*' (repeatable)", func(pattern string) {
			*patterns = append(*patterns, name(pattern))
		})
	}
	add("container", "containers", func(pattern string) string { return migrate.ContainerPrefix + pattern })
	add("unit", "systemd services", migrate.UnitName)
}

// excluded returns why a drain would leave a tree on its host, as migrate.Excluded does.
func excluded(ctx context.Context, client *api.Client, host string, tree []migrate.Process, o migrate.Options) (string, error) {
	if migrate.Excluded(tree, nil, o, nil) == "" {
		return "", nil
	}
	policies, err := client.Policies(ctx)
	if err != nil {
		return "", err
	}
	h, err := client.Host(ctx, host)
	return migrate.Excluded(tree, h.Labels, o, policies), err
}

// commandOf returns a command line, prefixed with the container or unit that the process leads.
func commandOf(p migrate.Process) string {
	if p.Workload == "" {
		return p.Command
	}
	return "[" + p.Workload + "] " + p.Command
}
