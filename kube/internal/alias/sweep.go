package alias

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/metrics"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

// An empty table is published too, for a node that was away when the last alias ended.
const sweepEvery, emptyEvery = 5 * time.Second, time.Minute

const clearTimeout = time.Minute

// Start sweeps until ctx ends. Only the leading controller calls it.
func (r *Registry) Start(ctx context.Context) error {
	for emptied := (time.Time{}); wait.Sleep(ctx, sweepEvery); {
		t, err := r.Read(ctx)
		if metrics.Aliases.Set(float64(len(t))); len(t) > 0 {
			emptied, err = time.Time{}, r.sweep(ctx, t)
		} else if err == nil && time.Since(emptied) > emptyEvery {
			emptied, err = time.Now(), r.Publish(ctx)
		}
		if err != nil && ctx.Err() == nil {
			ctrl.Log.Error(err, "cannot update the aliases; retrying")
		}
	}
	return nil
}

// sweep removes the aliases of pods that have ended, and those that could hide another pod. It publishes the rest.
func (r *Registry) sweep(ctx context.Context, t Table) error {
	ended, unread := r.ended(ctx, t)
	err1 := r.mark(ctx, ended, func(a *Alias) { a.Ended = true })
	result, err2 := r.publish(ctx)
	var nodes corev1.NodeList
	err := errors.Join(err1, err2, r.Client.List(ctx, &nodes))
	if err == nil && !slices.ContainsFunc(nodes.Items, func(n corev1.Node) bool { return podspec.NodeReady(&n) && slices.Contains(result.Absent, n.Name) }) {
		err = r.remove(ctx, ended)
	}
	maps.DeleteFunc(t, func(address netip.Addr, a Alias) bool {
		reused := slices.ContainsFunc(nodes.Items, func(n corev1.Node) bool { return n.UID != a.NodeUID && rangeOf(&n, address).IsValid() })
		return a.Ended || ended[address].Ended || !a.Lost && !reused && !slices.Contains(result.Lost, address)
	})
	return errors.Join(unread, err, r.giveUp(ctx, t))
}

// ended returns the aliases that no process needs.
func (r *Registry) ended(ctx context.Context, t Table) (Table, error) {
	var unread error
	ended := make(Table)
	for address, a := range t {
		var pod corev1.Pod
		if a.Ended {
			ended[address] = a
		} else if err := r.Client.Get(ctx, client.ObjectKey{Namespace: a.Namespace, Name: a.Pod.Name}, &pod); client.IgnoreNotFound(err) != nil && !r.namespaceIsGone(ctx, a.Namespace) {
			unread = err
		} else if pod.UID != a.Pod.UID || podspec.Ended(&pod) || pod.Status.PodIP != "" && pod.Status.PodIP != a.Pod.IP {
			ended[address] = a
		}
	}
	if len(ended) == 0 {
		return nil, unread
	}
	var migrations v1alpha1.PodMigrationList
	if err := r.Client.List(ctx, &migrations); err != nil {
		return nil, err
	}
	for _, m := range migrations.Items { // it passes them on, also if its source is gone
		maps.DeleteFunc(ended, func(_ netip.Addr, a Alias) bool {
			return !a.Ended && !m.Status.Phase.Final() && m.Status.Step.Source.UID == a.Pod.UID
		})
	}
	return ended, unread
}

// namespaceIsGone explains a denied request: the controller's RoleBinding ends with its namespace.
func (r *Registry) namespaceIsGone(ctx context.Context, name string) bool {
	err := r.Client.Get(ctx, client.ObjectKey{Name: name}, new(corev1.Namespace))
	return err != nil && client.IgnoreNotFound(err) == nil
}

// remove spares an alias that has changed since it was read.
func (r *Registry) remove(ctx context.Context, some Table) error {
	if len(some) == 0 {
		return nil
	}
	return r.Update(ctx, func(t Table) {
		maps.DeleteFunc(t, func(address netip.Addr, a Alias) bool { return some[address] == a })
	})
}

// mark changes some aliases, also in the argument. It drops from the argument those that have changed since they were read.
func (r *Registry) mark(ctx context.Context, some Table, change func(*Alias)) error {
	if len(some) == 0 {
		return nil
	}
	return r.Update(ctx, func(t Table) {
		maps.DeleteFunc(some, func(address netip.Addr, a Alias) bool { return t[address] != a })
		for address, a := range some {
			change(&a)
			t[address], some[address] = a, a
		}
	})
}

// giveUp ends aliases of running pods.
func (r *Registry) giveUp(ctx context.Context, some Table) (err error) {
	if len(some) == 0 {
		return nil
	}
	if err := r.mark(ctx, some, func(a *Alias) { a.Lost = true }); err != nil {
		return err
	}
	if err := r.Publish(ctx); err != nil {
		return err
	}
	for address, a := range some {
		pod := new(corev1.Pod)
		failed := r.Client.Get(ctx, client.ObjectKey{Namespace: a.Namespace, Name: a.Pod.Name}, pod)
		if failed == nil && pod.UID == a.Pod.UID {
			_, failed = r.Disown(ctx, pod, address)
		}
		if failed != nil || pod.UID != a.Pod.UID { // a later sweep finds that the pod has ended
			err = errors.Join(err, client.IgnoreNotFound(failed))
			delete(some, address)
			continue
		}
		r.Events.Eventf(pod, nil, corev1.EventTypeWarning, "AddressLost", "Migrate",
			"the former address %v no longer leads to this pod, because another pod can get it; restart a program that still advertises it", address)
	}
	return errors.Join(err, r.remove(ctx, some))
}

// KeepConnectionsAnnotation says that no peer relies on a pod's address, so that losing it need not reset a connection.
const KeepConnectionsAnnotation = "pagurus.io/keep-connections"

// Disown makes a pod and its peers notice that an address is no longer the pod's. It returns the connections that it has reset.
func (r *Registry) Disown(ctx context.Context, pod *corev1.Pod, address netip.Addr) ([]string, error) {
	t, err1 := r.Read(ctx)
	c, err2 := r.Coordinators()
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	transfer := api.PodTransfer{From: pod.Spec.NodeName, FromPod: string(pod.UID), To: pod.Spec.NodeName, ToPod: string(pod.UID), FromAddress: address, Former: t.Of(pod.UID)}
	if _, err := c.StepPod(ctx, api.PodRetain, transfer); err != nil || t[address].Released || pod.Annotations[KeepConnectionsAnnotation] == "true" {
		return nil, err
	}
	found, err := c.StepPod(ctx, api.PodDisown, transfer)
	return found.Reset, err
}

// Clear removes all aliases, after the leading controller has had time to tell the nodes and pods. It returns the former table,
// and the aliases whose end the controller has not confirmed. These are no error, because an unreachable node must not block an uninstall.
func (r *Registry) Clear(ctx context.Context) (before, unconfirmed Table, err error) {
	err = r.Update(ctx, func(t Table) {
		before = maps.Clone(t)
		for address, a := range t {
			a.Lost, a.Released = true, true
			t[address] = a
		}
	})
	unconfirmed = before
	for deadline := time.Now().Add(clearTimeout); err == nil && len(unconfirmed) > 0 && time.Now().Before(deadline) && wait.Sleep(ctx, time.Second); {
		unconfirmed, err = r.Read(ctx)
	}
	if err != nil {
		return nil, nil, err
	}
	return before, unconfirmed, r.Update(ctx, func(t Table) { clear(t) })
}
