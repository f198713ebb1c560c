package main

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// A workloadName holds the flags that name containers or a unit instead of a PID. The names are as in migrate.Process.
type workloadName struct{ names []string }

func (n *workloadName) addFlags(cmd *cobra.Command) {
	for _, flag := range [][2]string{{"container", "a container"}, {"project", "a Compose project"}, {"pod", "a Podman pod, or NAMESPACE/NAME of a Kubernetes pod"}} {
		addName(cmd, flag[0], "`NAME` of "+flag[1]+", instead of a PID (repeatable)", func(name string) { n.names = append(n.names, flag[0]+"/"+name) })
	}
	addName(cmd, "unit", "`NAME` of a systemd service, instead of a PID", func(name string) { n.names = []string{migrate.UnitName(name)} })
	for _, flag := range []string{"container", "project", "pod"} {
		cmd.MarkFlagsMutuallyExclusive(flag, "unit")
	}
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

func (n *workloadName) args(cmd *cobra.Command, args []string) error {
	switch {
	case len(n.names) == 0:
		return one("PID")(cmd, args)
	case len(args) > 0:
		return errors.New("a PID cannot be combined with --container, --project, --pod or --unit")
	}
	return nil
}

// parse returns the PID argument, or the first name and the others.
func (n *workloadName) parse(args []string) (pid int, workload string, with []string, err error) {
	if len(n.names) > 0 {
		return 0, n.names[0], n.names[1:], nil
	}
	pid, err = parsePID(args[0])
	return pid, "", nil, err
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
	add("project", "Compose projects", func(pattern string) string { return migrate.ProjectPrefix + pattern })
	add("pod", "Podman pods", func(pattern string) string { return migrate.PodPrefix + pattern })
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
	if p.Group != "" {
		return "[" + p.Workload + " in " + p.Group + "] " + p.Command
	}
	return "[" + p.Workload + "] " + p.Command
}

// groupNames describes several containers, or a project or pod. It returns "" for any other list of workloads.
func groupNames(workloads []string) string {
	if len(workloads) == 0 || len(workloads) == 1 && !migrate.IsGroup(workloads[0]) {
		return ""
	}
	var names []string
	for _, w := range workloads {
		names = append(names, oneLine(strings.Replace(w, "/", " ", 1)))
	}
	return strings.Join(names, ", ")
}
