package main

import "github.com/spf13/cobra"

const ignoreCPUFeaturesFlag = "ignore-cpu-features"

func addIgnoreCPUFeatures(cmd *cobra.Command, features *[]string) {
	cmd.Flags().StringSliceVar(features, ignoreCPUFeaturesFlag, nil,
		"accept a destination that lacks these comma-separated CPU `FEATURES`; the process crashes if it uses one")
}
