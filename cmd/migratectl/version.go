package main

import (
	"fmt"
	"io"
	"runtime"

	"github.com/spf13/cobra"
)

func newVersion(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version of migratectl",
		Long:  `Prints the version of migratectl. "migratectl status" shows the versions in the cluster.`,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.output(cmd).write(map[string]string{"version": version(), "go": runtime.Version()}, func(w io.Writer) {
				fmt.Fprintln(w, "migratectl", version())
			})
		},
	}
}
