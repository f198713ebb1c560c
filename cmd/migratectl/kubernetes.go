package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
)

// kubeProgram migrates Kubernetes pods. It is a program of its own because of the size of the Kubernetes client.
const kubeProgram = "migrate-kube"

// kubeFlags are the flags of move and check that it takes.
var kubeFlags = []string{"to", "accept", "allow-degraded", "auto-converge", "bandwidth", "detach", "json", "linger", "max-downtime", "strict"}

// kubeArguments returns the command line of migrate-kube, or nil unless --pod names a Kubernetes pod.
func (n *workloadName) kubeArguments(cmd *cobra.Command) (args []string, err error) {
	at := slices.IndexFunc(n.names, func(name string) bool {
		return strings.HasPrefix(name, migrate.PodPrefix) && strings.Count(name, "/") > 1
	})
	switch {
	case at < 0 && cmd.Flags().Changed("linger"):
		return nil, errors.New("--linger applies only to a Kubernetes pod (--pod NAMESPACE/NAME)")
	case at < 0:
		return nil, nil
	case len(n.names) > 1:
		return nil, errors.New("a Kubernetes pod migrates alone; run the command once for each")
	}
	args = []string{kubeProgram, cmd.Name()}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		switch rate, isRate := f.Value.(*bitRate); {
		case f.Name == "pod" || f.Name == "lab":
		case !slices.Contains(kubeFlags, f.Name):
			err = fmt.Errorf("--%s does not apply to a Kubernetes pod", f.Name)
		case isRate:
			args = append(args, fmt.Sprintf("--%s=%d", f.Name, uint64(*rate)))
		default:
			args = append(args, "--"+f.Name+"="+f.Value.String())
		}
	})
	return append(args, "--", strings.TrimPrefix(n.names[at], migrate.PodPrefix)), err
}

// delegate replaces this process by migrate-kube if the command is about a Kubernetes pod. That uses the caller's kubeconfig.
func (n *workloadName) delegate(cmd *cobra.Command) error {
	args, err := n.kubeArguments(cmd)
	if err != nil || args == nil {
		return err
	}
	self, _ := os.Executable() // PATH remains
	for _, name := range []string{filepath.Join("/", filepath.Dir(self), kubeProgram), kubeProgram} {
		if path, err := exec.LookPath(name); err == nil {
			return unix.Exec(path, args, os.Environ())
		}
	}
	return fmt.Errorf("a Kubernetes pod needs %s: build it with \"make kube\", and put it beside migratectl or in PATH", kubeProgram)
}

// suggestNamespace adds a hint to the failure to find a Pagurus cluster, if the user may have meant a Kubernetes pod.
func (n *workloadName) suggestNamespace(err error) error {
	if len(n.names) != 1 || !strings.HasPrefix(n.names[0], migrate.PodPrefix) {
		return err
	}
	return fmt.Errorf("%w; a Kubernetes pod needs its namespace, as in --pod default/%s", err, strings.TrimPrefix(n.names[0], migrate.PodPrefix))
}
