package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/controller"
)

func newQuiesce(c *connection) *cobra.Command {
	return &cobra.Command{
		Use:     "quiesce",
		Short:   "Cancel all migrations, and wait for those that have committed",
		Long:    "Deletes the PodMigrations in progress, and waits until they have ended. Helm runs this before it removes the controller.",
		Args:    cobra.NoArgs,
		PreRunE: c.open,
		RunE: func(cmd *cobra.Command, _ []string) error {
			for ctx := cmd.Context(); ; wait.Sleep(ctx, time.Second) {
				var all v1alpha1.PodMigrationList
				err := c.client.List(ctx, &all)
				active := slices.DeleteFunc(all.Items, func(m v1alpha1.PodMigration) bool {
					return m.Status.Phase.Final() && !slices.Contains(m.Finalizers, controller.Finalizer)
				})
				for _, m := range active {
					if m.DeletionTimestamp == nil {
						fmt.Fprintf(cmd.OutOrStdout(), "waiting for PodMigration %s/%s\n", m.Namespace, m.Name)
						err = errors.Join(err, client.IgnoreNotFound(c.client.Delete(ctx, &m)))
					}
				}
				if err != nil || len(active) == 0 {
					return err
				}
			}
		},
	}
}
