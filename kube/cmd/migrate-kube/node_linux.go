package main

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"

	"github.com/spf13/cobra"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/pagurus-project/pagurus/kube/internal/nodeagent"
)

func newNode(c *connection) *cobra.Command {
	n, probes := &nodeagent.Node{Log: slog.Default()}, ""
	cmd := &cobra.Command{
		Use:     "node --name NODE --address IP [-- COMMAND...]",
		Short:   "Run a node's daemons, from a pod of the DaemonSet",
		Long:    "Runs a node's daemons. Given the command that restarts containerd, it also configures containerd.",
		PreRunE: c.open,
		RunE: func(_ *cobra.Command, args []string) error {
			if err := mustBeInPod(); err != nil {
				return err
			}
			listener, err := net.Listen("tcp", probes)
			if err != nil {
				return err
			}
			defer listener.Close()
			go func() {
				_ = http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { // until it is closed
					if !n.Ready() {
						w.WriteHeader(http.StatusServiceUnavailable)
					}
				}))
			}()
			n.Client, n.Namespace, n.RestartContainerd = c.client, c.namespace, args
			return n.Run(ctrl.SetupSignalHandler())
		},
	}
	cmd.Flags().StringVar(&n.Name, "name", "", "name of this `NODE`")
	cmd.Flags().TextVar(&n.Address, "address", netip.Addr{}, "`IP` address of this node")
	cmd.Flags().StringVar(&probes, "probe-address", "127.0.0.1:7424", "`ADDRESS` at which to answer readiness probes")
	_, _ = cmd.MarkFlagRequired("name"), cmd.MarkFlagRequired("address") // the flags exist
	return cmd
}

func mustBeInPod() error {
	if os.Getenv("KUBERNETES_SERVICE_HOST") == "" {
		return errors.New("this command changes the machine, and runs only in a pod of the Helm chart")
	}
	return nil
}
