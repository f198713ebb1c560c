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
	"github.com/pagurus-project/pagurus/kube/internal/alias"
	"github.com/pagurus-project/pagurus/kube/internal/controller"
)

func newQuiesce(c *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "quiesce",
		Short:   "Cancel all migrations, and wait for those that have committed",
		Long:    "Deletes the PodMigrations in progress, waits until they have ended, and releases the former addresses of pods.\nHelm runs this before it removes the controller.",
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
				if err != nil {
					return err
				} else if len(active) == 0 {
					return c.releaseAliases(cmd)
				}
			}
		},
	}
	cmd.Flags().StringVarP(&c.overrides.Context.Namespace, "namespace", "n", "", "`NAMESPACE` of the Helm release")
	return cmd
}

// releaseAliases ends them all: without the controller, one could come to hide another pod.
func (c *connection) releaseAliases(cmd *cobra.Command) error {
	released, unconfirmed, err := (&alias.Registry{Client: c.client, Namespace: c.namespace}).Clear(cmd.Context())
	for address, a := range released {
		if _, ok := unconfirmed[address]; ok {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: %v may still lead to pod %s/%s, because its release was not confirmed in time\n", address, a.Namespace, a.Pod.Name)
		} else {
			fmt.Fprintf(cmd.OutOrStdout(), "%v no longer leads to pod %s/%s\n", address, a.Namespace, a.Pod.Name)
		}
	}
	return err
}
