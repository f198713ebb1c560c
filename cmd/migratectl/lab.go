package main

import (
	"cmp"
	"os"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/lab"
)

func newLab(s *settings) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lab",
		Short: "Simulate several hosts on one machine",
		Long: `A lab simulates several hosts on one machine. Each host has its own network, PIDs,
cgroups, clocks and daemons, and private /run, /dev/shm, /dev/mqueue, /dev/pts and
/srv/local. The rest of the file system is shared. The host "client" has no agent and
represents the outside world.

A lab changes nothing outside itself, and "lab down" removes it completely.`,
		Example: `  migratectl lab up --hosts 3
  migratectl lab exec host-a -- ip address
  migratectl lab down`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newLabUp(s), newLabExec(s), newLabKube(s), newLabStatus(s), newLabDown(s))
	return cmd
}

// labID is the lab that the caller names, or "" for the only one.
func (s *settings) labID() string { return cmp.Or(s.lab, os.Getenv("MIGRATE_LAB")) }

// findLab opens the lab that a verb of "lab" is about.
func (s *settings) findLab() (*lab.Lab, error) { return lab.Find(s.labID()) }
