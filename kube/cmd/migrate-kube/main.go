// Command migrate-kube migrates Kubernetes pods. It is the controller, the program of the DaemonSet, and the client that migratectl runs.
package main

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"time"

	"github.com/go-logr/logr"
	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/runtime"
	clientgoscheme "k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/klog/v2"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/internal/manual"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

// version is set by the Makefile.
var version = "unknown"

// An exitError has one of migratectl's exit codes.
type exitError struct {
	code int
	error
}

func main() {
	logger := logr.FromSlogHandler(slog.Default().Handler())
	ctrl.SetLogger(logger)
	klog.SetLogger(logger)
	if err := newRoot().Execute(); err != nil {
		if child, ok := err.(*exec.ExitError); ok && child.Exited() { //nolint:errorlint // unwrapped, it has printed all there is to say
			os.Exit(child.ExitCode())
		}
		fmt.Fprintln(os.Stderr, "migrate-kube:", err)
		exit, _ := errors.AsType[exitError](err)
		os.Exit(cmp.Or(exit.code, 1))
	}
}

func newRoot() *cobra.Command {
	c := new(connection)
	root := &cobra.Command{Use: "migrate-kube", Short: "Live migration of Kubernetes pods", Version: version, SilenceUsage: true, SilenceErrors: true}
	root.PersistentFlags().StringVar(&c.kubeconfig, "kubeconfig", "", "`FILE` to use instead of $KUBECONFIG or ~/.kube/config")
	root.PersistentFlags().StringVar(&c.overrides.CurrentContext, "context", "", "`NAME` of the kubeconfig's context")
	root.AddCommand(newMove(c), newCheck(c), newDashboard(c), newDoctor(c), newBundle(c), newInPod(c), newController(c), newNode(c), newQuiesce(c), manual.Command(1))
	return root
}

// A connection leads to the API server, with the user's kubeconfig or the pod's service account.
type connection struct {
	kubeconfig string
	overrides  clientcmd.ConfigOverrides

	// open sets these.
	config    *rest.Config
	client    client.WithWatch // without a cache
	namespace string
}

func (c *connection) open(*cobra.Command, []string) (err error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = c.kubeconfig
	loader := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, &c.overrides)
	if c.config, err = loader.ClientConfig(); clientcmd.IsEmptyConfig(err) {
		return errors.New("no Kubernetes cluster is configured; set KUBECONFIG")
	} else if err != nil {
		return err
	}
	c.config.QPS = -1 // the API server has its own flow control
	scheme := runtime.NewScheme()
	c.namespace, _, err = loader.Namespace()
	if err := errors.Join(err, clientgoscheme.AddToScheme(scheme), v1alpha1.AddToScheme(scheme)); err != nil {
		return err
	}
	brief := rest.CopyConfig(c.config)
	brief.Timeout = 30 * time.Second
	c.client, err = client.NewWithWatch(brief, client.Options{Scheme: scheme})
	return err
}
