package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// showHost is "hosts HOST".
func (s *settings) showHost(cmd *cobra.Command, client *api.Client, name string) error {
	h, err := client.Host(cmd.Context(), name)
	if err != nil {
		return refusedFor(err, api.CodeNotFound)
	}
	return s.output(cmd).write(h, func(w io.Writer) {
		fmt.Fprintf(w, "%s at %s is %s.\n", h.Name, h.Address, h.Status)
		c := h.Capabilities
		if c == nil {
			fmt.Fprintln(w, "Capabilities are unavailable: the agent is unreachable or too old to report them.")
			return
		}
		rows := [][]string{
			{"kernel", h.Kernel},
			{"dirty tracker", c.DirtyTracker},
			{"allowed users", cmp.Or((*userList)(&c.Users).String(), "all")},
			{"processor", c.CPUVendor + ": " + strings.Join(c.CPUFeatures, " ")},
		}
		for _, lack := range c.Lacks {
			rows = append(rows, []string{"lacks", lack})
		}
		for _, row := range rows {
			fmt.Fprintf(w, "  %-14s %s\n", row[0], oneLine(row[1]))
		}
	})
}

// checkHost is "ps --check".
func (s *settings) checkHost(cmd *cobra.Command, client *api.Client, host string) error {
	if host == "" {
		return errors.New("--check requires --host, because it briefly stops every process that it checks")
	}
	all, err := client.CheckHost(cmd.Context(), host, api.HostCheckRequest{})
	if err != nil {
		return refusedFor(err, api.CodeNotFound)
	}
	return s.output(cmd).write(api.CheckedProcesses{Processes: all}, func(w io.Writer) {
		var rows [][]string
		for _, p := range all {
			verdict := "yes"
			if !p.Movable {
				verdict = "no: " + oneLine(migrate.Briefly(p.Blockers))
			}
			rows = append(rows, []string{strconv.Itoa(p.PID), strconv.Itoa(p.PPID), strconv.Itoa(p.UID), program(p.Command), verdict})
		}
		table(w, []string{"PID", "PPID", "UID", "PROGRAM", "MOVABLE"}, rows)
	})
}
