package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/migrate"
)

// The exit codes of migratectl.
const exitRefused, exitAborted, exitUndecided, exitIncomplete = 2, 3, 4, 6

// A request is the command line of move or check.
type request struct {
	*connection
	spec                v1alpha1.Spec
	maxDowntime, linger time.Duration
	json, detach        bool
}

func (r *request) command(use, short string) *cobra.Command {
	cmd := &cobra.Command{Use: use + " [NAMESPACE/]POD", Short: short, Args: cobra.ExactArgs(1), PreRunE: r.open, RunE: r.run}
	cmd.Flags().StringVar(&r.spec.NodeName, "to", "any", "destination `NODE`, or \"any\" to let the scheduler choose")
	var accepted migrate.Consent
	cmd.Flags().Func("accept", "proceed despite the blockers whose hints ask for this `CODE` (repeatable)", func(codes string) error {
		err := accepted.Set(codes)
		r.spec.Accept = new(strings.Split(accepted.String(), ","))
		return err
	})
	cmd.Flags().BoolVar(&r.spec.AllowDegraded, "allow-degraded", false, "accept all codes, including lost data; prefer --accept")
	cmd.Flags().BoolVar(&r.json, "json", false, "print the PodMigration as JSON")
	return cmd
}

func newMove(c *connection) *cobra.Command {
	r := &request{connection: c}
	cmd := r.command("move", "Migrate a pod to another node")
	flags := cmd.Flags()
	flags.DurationVar(&r.maxDowntime, "max-downtime", migrate.DefaultMaxDowntime, "freeze the pod once the estimated downtime is within this limit")
	flags.BoolVar(&r.spec.Strict, "strict", false, "abort rather than exceed --max-downtime")
	flags.BoolVar(&r.spec.AutoConverge, "auto-converge", false, "slow a pod that writes memory faster than it can be copied")
	flags.Int64Var(&r.spec.BandwidthBytes, "bandwidth", 0, "limit in `BYTES` a second")
	flags.DurationVar(&r.linger, "linger", 0, "how long the source pod and its token outlive the hand-over (default: as long as needed)")
	flags.BoolVar(&r.detach, "detach", false, "print the name of the PodMigration and exit without waiting")
	return cmd
}

func (r *request) object(cmd *cobra.Command, pod string) (*v1alpha1.PodMigration, error) {
	namespace, name, qualified := strings.Cut(pod, "/")
	if !qualified {
		namespace, name = r.namespace, pod
	}
	switch {
	case len(validation.IsDNS1123Label(namespace))+len(validation.IsDNS1123Subdomain(name)) > 0:
		return nil, fmt.Errorf("%q is not NAMESPACE/NAME of a pod", pod)
	case len(validation.IsDNS1123Subdomain(r.spec.NodeName)) > 0:
		return nil, fmt.Errorf("%q is not the name of a node; see kubectl get nodes", r.spec.NodeName)
	case !r.spec.CheckOnly && (r.maxDowntime < time.Millisecond || r.maxDowntime > time.Hour):
		return nil, errors.New("--max-downtime must be between 1ms and 1h")
	case r.linger < 0 || r.linger > 24*time.Hour:
		return nil, errors.New("--linger must be between 0s and 24h")
	}
	m := &v1alpha1.PodMigration{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, GenerateName: name + "-"}, Spec: r.spec}
	if m.Spec.PodName, m.Spec.MaxDowntimeMilliseconds = name, int32(r.maxDowntime.Milliseconds()); m.Spec.NodeName == migrate.AnyHost {
		m.Spec.NodeName = ""
	}
	if cmd.Flags().Changed("linger") {
		m.Spec.LingerSeconds = new(int32(math.Ceil(r.linger.Seconds())))
	}
	return m, nil
}

// submit creates a PodMigration, and waits for its end unless --detach is set.
func (r *request) submit(ctx context.Context, m *v1alpha1.PodMigration, progress io.Writer) error {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	switch err := r.client.Create(ctx, m); {
	case meta.IsNoMatchError(err):
		return errors.New("this cluster has no PodMigration resource; install the Helm chart (docs/kubernetes.md)")
	case apierrors.IsForbidden(err), apierrors.IsNotFound(err), apierrors.IsInvalid(err):
		return exitError{exitRefused, err}
	case err != nil || r.detach:
		return err
	}
	if m.Spec.CheckOnly {
		defer func() { _ = r.client.Delete(ctx, m) }() // a leftover does no harm
	}
	return r.follow(ctx, m, signals, progress)
}

func (r *request) run(cmd *cobra.Command, args []string) error {
	ctx, out := cmd.Context(), cmd.OutOrStdout()
	m, err := r.object(cmd, args[0])
	if err != nil {
		return err
	}
	if err := r.submit(ctx, m, cmd.ErrOrStderr()); err != nil {
		return err
	}
	code := map[v1alpha1.Phase]int{v1alpha1.Refused: exitRefused, v1alpha1.Aborted: exitAborted, v1alpha1.Incomplete: exitIncomplete}[m.Status.Phase]
	switch m.ManagedFields = nil; {
	case r.json:
		m.SetGroupVersionKind(v1alpha1.GroupVersion.WithKind("PodMigration"))
		encoder := json.NewEncoder(out)
		encoder.SetIndent("", "  ")
		err = encoder.Encode(m)
	case r.detach:
		fmt.Fprintln(out, m.Name)
	default:
		err = listStorage(out, m.Status.Storage)
		listWarnings(out, &m.Status)
		if code == 0 {
			fmt.Fprintln(out, m.Status.Message)
		}
	}
	if code != 0 {
		return exitError{code, fmt.Errorf("%s: %s", strings.ToLower(string(m.Status.Phase)), m.Status.Message)}
	}
	return err
}

// listWarnings leaves out those of a successful migration that need no action.
func listWarnings(out io.Writer, s *v1alpha1.Status) {
	for _, w := range s.Warnings {
		if s.Phase != v1alpha1.Succeeded || (migrate.Finding{Code: migrate.Code(w.Code), Hint: w.Hint}).NeedsAttention() {
			fmt.Fprintln(out, "warning:", w)
		}
	}
}

func listStorage(out io.Writer, places []v1alpha1.DataPlace) error {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for i, p := range places {
		if i == 0 {
			fmt.Fprintln(table, "DATA\tPATH\tSIZE\tREASON")
		}
		size := "-"
		if p.Bytes != nil {
			size = fmt.Sprintf("%.1f MiB", float64(*p.Bytes)/(1<<20))
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", p.Class, p.Path, size, p.Reason)
	}
	return table.Flush()
}
