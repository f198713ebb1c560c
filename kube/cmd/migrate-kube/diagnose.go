package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"time"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

const componentLabel = "app.kubernetes.io/component"

// A release reaches the chart's pods through kubectl, so that no key leaves the cluster.
type release struct {
	*connection
	namespace string
}

func (r *release) command(use, short string, args cobra.PositionalArgs, run func(*cobra.Command, []string) error) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: args, PreRunE: r.open, RunE: run}
	cmd.Flags().StringVarP(&r.namespace, "namespace", "n", "pagurus-system", "`NAMESPACE` of the Helm release")
	return cmd
}

// pod returns a running one of a component, and prefers one that is ready. node may be empty.
func (r *release) pod(ctx context.Context, component, node string) (name string, err error) {
	var pods corev1.PodList
	err = r.client.List(ctx, &pods, client.InNamespace(r.namespace), client.MatchingLabels{"app.kubernetes.io/name": "pagurus", componentLabel: component})
	for _, p := range pods.Items {
		if p.Status.Phase == corev1.PodRunning && p.DeletionTimestamp == nil && (node == "" || p.Spec.NodeName == node) && (name == "" || podspec.Ready(&p)) {
			name = p.Name
		}
	}
	if err == nil && name == "" {
		err = fmt.Errorf("no pagurus-%s pod is running on %s; see kubectl -n %s get pods -o wide, or pass --namespace", component, cmp.Or(node, "any node"), r.namespace)
	}
	return name, err
}

func (r *release) kubectl(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "kubectl", slices.Concat([]string{"--kubeconfig", r.kubeconfig, "--context", r.overrides.CurrentContext, "-n", r.namespace}, args)...)
	cmd.Stderr = os.Stderr
	return cmd
}

func (r *release) inPod(ctx context.Context, pod string, args ...string) *exec.Cmd {
	return r.kubectl(ctx, append([]string{"exec", "-i", pod, "--", "migrate-kube", "in-pod"}, args...)...)
}

func newDoctor(c *connection) *cobra.Command {
	r, asJSON := &release{connection: c}, false
	cmd := r.command("doctor NODE", "Check a node and suggest fixes", cobra.ExactArgs(1), func(cmd *cobra.Command, args []string) error {
		pod, err := r.pod(cmd.Context(), "node", args[0])
		if err != nil {
			return err
		}
		doctor := r.inPod(cmd.Context(), pod, "doctor", fmt.Sprint("--json=", asJSON))
		doctor.Stdout = cmd.OutOrStdout()
		return doctor.Run()
	})
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON output")
	return cmd
}

func newBundle(c *connection) *cobra.Command {
	r, out := &release{connection: c}, ""
	cmd := r.command("bundle NODE", "Write a node's debug bundle, with the controller's logs and all PodMigrations", cobra.ExactArgs(1), func(cmd *cobra.Command, args []string) error {
		out = cmp.Or(out, fmt.Sprintf("pagurus-%s-%s.tar.gz", args[0], time.Now().UTC().Format("20060102T150405Z")))
		file, err := os.OpenFile(out, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return fmt.Errorf("%w; specify a new file with --out", err)
		}
		if err := errors.Join(r.bundle(cmd.Context(), args[0], file), file.Close()); err != nil {
			return errors.Join(err, os.Remove(out))
		}
		fmt.Fprintf(cmd.OutOrStdout(), "Wrote %s.\n", out)
		return nil
	})
	cmd.Flags().StringVar(&out, "out", "", "output `FILE` (default pagurus-NODE-TIME.tar.gz)")
	return cmd
}

// bundle sends the logs to the node, where migratectl removes secrets from them.
func (r *release) bundle(ctx context.Context, node string, archive io.Writer) error {
	pod, err := r.pod(ctx, "node", node)
	if err != nil {
		return err
	}
	logs := make(map[string]string)
	for name, args := range map[string][]string{
		"node.log":           {"logs", "--tail=20000", pod},
		"controller.log":     {"logs", "--tail=20000", "--prefix", "--ignore-errors", "-l", componentLabel + "=controller"},
		"podmigrations.yaml": {"get", "podmigrations", "--all-namespaces", "-o=yaml"},
		"aliases.yaml":       {"get", "configmap", "pagurus-aliases", "-o=yaml"},
	} {
		text, err := r.kubectl(ctx, args...).Output()
		if logs[name] = string(text); err != nil {
			logs[name] += fmt.Sprintln("kubectl failed:", err)
		}
	}
	input, err := json.Marshal(logs)
	if err != nil {
		return err
	}
	cmd := r.inPod(ctx, pod, "bundle")
	cmd.Stdin, cmd.Stdout = bytes.NewReader(input), archive
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("cannot collect the bundle on %s (%w); that of any other node also has the controller's logs", node, err)
	}
	return nil
}

func newDashboard(c *connection) *cobra.Command {
	r := &release{connection: c}
	return r.command("dashboard", "Serve the read-only dashboard on a loopback port, and print its sign-in URL", cobra.NoArgs, func(cmd *cobra.Command, _ []string) error {
		ctx := ctrl.SetupSignalHandler()
		if err := r.dashboard(ctx, cmd.OutOrStdout()); ctx.Err() == nil {
			return err
		}
		return nil
	})
}

func (r *release) dashboard(ctx context.Context, out io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pod, err1 := r.pod(ctx, "controller", "")
	free, err2 := net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	port := fmt.Sprint(free.Addr().(*net.TCPAddr).Port)
	ui, forward := r.inPod(ctx, pod, "dashboard", "--listen", port), r.kubectl(ctx, "port-forward", "--address=127.0.0.1", pod, port)
	input, err := ui.StdinPipe()
	fromUI, err1 := ui.StdoutPipe()
	fromForward, err2 := forward.StdoutPipe()
	if err := cmp.Or(err, err1, err2, free.Close(), forward.Start()); err != nil {
		return err
	}
	defer func() { cancel(); _ = forward.Wait() }() // it has printed any error
	defer input.Close()
	if _, err := bufio.NewReader(fromForward).ReadString('\n'); err != nil {
		return errors.New("kubectl port-forward has failed")
	}
	go func() {
		_, _ = io.Copy(io.Discard, fromForward) // a line for each connection
		cancel()
	}()
	if err := ui.Start(); err != nil {
		return err
	}
	var session struct{ URL string }
	if json.NewDecoder(fromUI).Decode(&session) == nil {
		fmt.Fprintln(out, session.URL)
	}
	return ui.Wait()
}
