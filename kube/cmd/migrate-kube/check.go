package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

// A survey is the command line of check.
type survey struct {
	request
	node string
}

func newCheck(c *connection) *cobra.Command {
	s := &survey{request: request{connection: c, spec: v1alpha1.Spec{CheckOnly: true}}}
	cmd := s.command("check", "Check whether a pod, or each pod of a namespace or node, can migrate")
	cmd.Use, cmd.Args = "check [[NAMESPACE/]POD]", cobra.MaximumNArgs(1)
	cmd.Long = "Checks one pod, or lists which pods of a namespace or node can migrate and why the others cannot.\n" +
		"The list leaves out pods that have ended or belong to their node or to Pagurus. The exit code is 2 if any pod cannot migrate."
	cmd.Flags().StringVarP(&c.overrides.Context.Namespace, "namespace", "n", "", "check the pods of this `NAMESPACE`")
	cmd.Flags().StringVar(&s.node, "node", "", "check the pods of this `NODE`, in all namespaces unless one is given")
	cmd.Flags().Lookup("json").Usage = "print the PodMigration, or the list, as JSON"
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > 0 && s.node == "":
			return s.run(cmd, args)
		case len(args) > 0 || s.node+c.overrides.Context.Namespace == "":
			return errors.New("name either a pod, or the pods to list with --namespace or --node")
		}
		return s.list(cmd)
	}
	return cmd
}

// A verdict is a row of the list.
type verdict struct {
	Namespace string             `json:"namespace"`
	Pod       string             `json:"pod"`
	Node      string             `json:"node"`
	Migrates  bool               `json:"migrates"`
	Reason    string             `json:"reason,omitempty"`
	Blockers  []v1alpha1.Finding `json:"blockers,omitempty"`
	Warnings  []v1alpha1.Finding `json:"warnings,omitempty"`
}

// pods returns those that a drain would evict.
func (s *survey) pods(ctx context.Context) ([]corev1.Pod, error) {
	namespace := s.overrides.Context.Namespace
	for object, name := range map[client.Object]string{new(corev1.Namespace): namespace, new(corev1.Node): s.node} {
		if name == "" {
			continue
		}
		if err := s.client.Get(ctx, client.ObjectKey{Name: name}, object); err != nil && !apierrors.IsForbidden(err) {
			return nil, err
		}
	}
	options := []client.ListOption{client.InNamespace(namespace)}
	if s.node != "" {
		options = append(options, client.MatchingFields{"spec.nodeName": s.node})
	}
	var all corev1.PodList
	err := s.client.List(ctx, &all, options...)
	return slices.DeleteFunc(all.Items, func(p corev1.Pod) bool {
		kind, _ := podspec.Controller(p.OwnerReferences)
		return kind == podspec.DaemonSet || p.Annotations[corev1.MirrorPodAnnotationKey] != "" || podspec.Ended(&p) || p.Labels["app.kubernetes.io/name"] == "pagurus"
	}), err
}

func (s *survey) list(cmd *cobra.Command) error {
	const parallel = 4
	pods, err := s.pods(cmd.Context())
	if err != nil {
		return err
	}
	interrupted, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	checking, ctx := errgroup.WithContext(interrupted)
	checking.SetLimit(parallel)
	all := make([]verdict, len(pods))
	for i := range pods {
		checking.Go(func() (err error) {
			if ctx.Err() == nil {
				all[i], err = s.judge(cmd, &pods[i])
			}
			return err
		})
	}
	if err := cmp.Or(checking.Wait(), context.Cause(interrupted)); err != nil {
		return err
	}
	if err := s.print(cmd.OutOrStdout(), all); err != nil {
		return err
	}
	if refused := slices.DeleteFunc(all, func(v verdict) bool { return v.Migrates }); len(refused) > 0 {
		return exitError{exitRefused, fmt.Errorf("%d of %d pods cannot migrate", len(refused), len(pods))}
	}
	return nil
}

func (s *survey) judge(cmd *cobra.Command, pod *corev1.Pod) (verdict, error) {
	v := verdict{Namespace: pod.Namespace, Pod: pod.Name, Node: pod.Spec.NodeName}
	m, err := s.object(cmd, pod.Namespace+"/"+pod.Name)
	if err != nil {
		return v, err
	}
	err = s.submit(cmd.Context(), m, io.Discard)
	if exit, ok := errors.AsType[exitError](err); ok && exit.code == exitRefused {
		m.Status.Message, err = err.Error(), nil
	}
	if v.Migrates, v.Blockers, v.Warnings = m.Status.Phase == v1alpha1.Checked, m.Status.Blockers, m.Status.Warnings; !v.Migrates {
		v.Reason = m.Status.Message
	}
	return v, err
}

func (s *survey) print(out io.Writer, all []verdict) error {
	if s.json {
		encoder := json.NewEncoder(out)
		encoder.SetIndent("", "  ")
		return encoder.Encode(all)
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "POD\tNODE\tMIGRATES")
	for _, v := range all {
		answer := "yes"
		if !v.Migrates {
			answer = "no: " + strings.Join(strings.Fields(v.Reason), " ")
		}
		fmt.Fprintf(table, "%s/%s\t%s\t%s\n", v.Namespace, v.Pod, cmp.Or(v.Node, "-"), answer)
	}
	return table.Flush()
}
