package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/lab/kubelab"
)

func newLabKube(s *settings) *cobra.Command {
	var o kubelab.Options
	cmd := &cobra.Command{
		Use:   "kube",
		Short: "Start a Kubernetes cluster in a lab",
		Long: `Makes every host of a lab a Kubernetes node, and prints the path of the administrator's
kubeconfig, which works on the lab's hosts. The last host also runs the control plane.
The Kubernetes programs, etcd and containerd are taken from PATH.

Pods use the image ` + kubelab.Image + `, which has BusyBox. Cluster DNS needs --flannel.
Create the lab with --bare, because the Helm chart brings its own daemons.`,
		Example: `  migratectl lab up --bare
  export KUBECONFIG=$(migratectl lab kube --image dist/pagurus-image.tar --program redis-server)
  migratectl lab exec client -- kubectl get nodes`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			l, err := s.findLab()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), 5*time.Minute)
			defer cancel()
			cluster, err := kubelab.Up(ctx, l, o)
			if err != nil {
				return err
			}
			path := cluster.Kubeconfig()
			return s.output(cmd).write(map[string]string{"kubeconfig": path}, func(w io.Writer) { fmt.Fprintln(w, path) })
		},
	}
	cmd.Flags().StringArrayVar(&o.Images, "image", nil, "image `ARCHIVE` to import on every node (repeatable)")
	cmd.Flags().StringArrayVar(&o.Programs, "program", nil, "`PROGRAM` to add to the test image, with its libraries (repeatable)")
	cmd.Flags().StringVar(&o.ProxyMode, "proxy-mode", "iptables", "`MODE` of kube-proxy: iptables or nftables")
	cmd.Flags().BoolVar(&o.Flannel, "flannel", false, "run Flannel, a network policy enforcer and CoreDNS")
	cmd.Flags().StringArrayVar(&o.Files, "file", nil, "absolute `PATH` of a file or directory to add to the test image (repeatable)")
	cmd.Flags().BoolVar(&o.LocalPath, "local-path", false, "run local-path-provisioner, as the default StorageClass")
	return cmd
}
