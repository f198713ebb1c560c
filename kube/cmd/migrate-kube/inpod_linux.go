package main

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/kube/internal/membership"
	"github.com/pagurus-project/pagurus/kube/internal/nodeagent"
)

// newInPod returns the halves of doctor, bundle and dashboard that kubectl exec runs in the chart's pods.
func newInPod(c *connection) *cobra.Command {
	node := func() *nodeagent.Node {
		return &nodeagent.Node{Client: c.client, Namespace: c.namespace, Name: os.Getenv("NODE_NAME")}
	}
	parent := &cobra.Command{Use: "in-pod", Hidden: true, PersistentPreRunE: func(cmd *cobra.Command, args []string) error {
		return cmp.Or(mustBeInPod(), c.open(cmd, args))
	}}
	add := func(name string, run func(*cobra.Command, []string) error) {
		parent.AddCommand(&cobra.Command{Use: name, DisableFlagParsing: true, RunE: run})
	}
	add("doctor", func(cmd *cobra.Command, flags []string) error {
		return node().Doctor(cmd.Context(), cmd.OutOrStdout(), flags...)
	})
	add("bundle", func(cmd *cobra.Command, _ []string) error {
		var logs map[string]string
		if err := json.NewDecoder(cmd.InOrStdin()).Decode(&logs); err != nil {
			return err
		}
		return node().Bundle(cmd.Context(), cmd.OutOrStdout(), logs)
	})
	add("dashboard", c.serveDashboard)
	return parent
}

// serveDashboard runs until its input ends, because kubectl exec passes no signal.
func (c *connection) serveDashboard(cmd *cobra.Command, flags []string) error {
	const stateDir = "/dev/shm" // as in the chart
	ctx, cancel := context.WithCancel(cmd.Context())
	defer cancel()
	cluster, err := membership.Read(ctx, c.client, c.namespace)
	if err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, cmd.InOrStdin()) // an error ends it too
		cancel()
	}()
	ui := exec.CommandContext(ctx, "migratectl", append(append([]string{"ui", "--read-only", "--json"}, cluster.ClientFlags(stateDir)...), flags...)...)
	ui.Stdout, ui.Stderr = cmd.OutOrStdout(), cmd.ErrOrStderr()
	return ui.Run()
}
