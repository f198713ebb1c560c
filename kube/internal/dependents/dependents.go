// Package dependents passes the objects that a pod owns to its replacement: those that exist at the commit ([Client.Pass]),
// and those that its programs create later with the UID that they remember ([Webhook]). Any goroutine may call it.
package dependents

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/pager"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// A Client reads and changes only the metadata of objects.
type Client struct {
	discovery discovery.DiscoveryInterface
	objects   metadata.Interface
}

// NewClient does not contact the API server.
func NewClient(config *rest.Config) (*Client, error) {
	config = rest.CopyConfig(config)
	config.WarningHandlerWithContext = rest.NoWarnings{} // it lists deprecated resources too
	d, err1 := discovery.NewDiscoveryClientForConfig(config)
	objects, err2 := metadata.NewForConfig(config)
	return &Client{d, objects}, errors.Join(err1, err2)
}

// Pass makes a pod the owner of whatever another one owns. It skips the resources that the chart gives it no access to.
// It returns the API groups of the custom resources among them, and the groups that are unavailable.
func (c *Client) Pass(ctx context.Context, from types.UID, to metav1.Object) (skipped []string, err error) {
	const parallel = 4
	lists, err := c.discovery.ServerPreferredNamespacedResources()
	groups, partial := discovery.GroupDiscoveryFailedErrorGroups(err)
	if err != nil && !partial {
		return nil, fmt.Errorf("discovering the API: %w", err)
	}
	for group := range groups {
		skipped = append(skipped, group.Group)
	}
	resources, err := discovery.GroupVersionResources(discovery.FilteredBy(discovery.SupportsAllVerbs{Verbs: []string{"list", "patch", "delete"}}, lists))
	var passing errgroup.Group
	var skipping sync.Mutex
	passing.SetLimit(parallel)
	for resource := range resources {
		builtIn := scheme.Scheme.IsGroupRegistered(resource.Group)
		if builtIn && resource.Resource == "events" { // the garbage collector ignores them
			continue
		}
		passing.Go(func() error {
			err := c.pass(ctx, resource, from, to)
			if !errors.Is(err, errNoAccess) {
				return err
			}
			skipping.Lock()
			defer skipping.Unlock()
			if !builtIn {
				skipped = append(skipped, resource.Group)
			}
			return nil
		})
	}
	err = errors.Join(err, passing.Wait())
	slices.Sort(skipped)
	return slices.Compact(skipped), err
}

var errNoAccess = errors.New("the resource may not be listed")

func (c *Client) pass(ctx context.Context, resource schema.GroupVersionResource, from types.UID, to metav1.Object) (failed error) {
	objects := c.objects.Resource(resource).Namespace(to.GetNamespace())
	list := func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return objects.List(ctx, o) }
	err := pager.New(list).EachListItem(ctx, metav1.ListOptions{}, func(item runtime.Object) error {
		object := item.(*metav1.PartialObjectMetadata)
		owners, changed := substitute(object.OwnerReferences, from, to)
		if !changed {
			return nil
		}
		patch, err := json.Marshal([]map[string]any{
			{"op": "test", "path": ownersPath, "value": object.OwnerReferences},
			{"op": "replace", "path": ownersPath, "value": owners},
		})
		if err == nil {
			_, err = objects.Patch(ctx, object.Name, types.JSONPatchType, patch, metav1.PatchOptions{})
		}
		if client.IgnoreNotFound(err) != nil {
			failed = fmt.Errorf("changing the owner of %s/%s: %w", resource.GroupResource(), object.Name, err)
		}
		return nil
	})
	if apierrors.IsForbidden(err) {
		return errNoAccess
	} else if client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("listing %s: %w", resource.GroupResource(), err)
	}
	return failed
}

const ownersPath = "/metadata/ownerReferences"

// substitute returns a copy in which the reference to one pod leads to another.
func substitute(owners []metav1.OwnerReference, from types.UID, to metav1.Object) ([]metav1.OwnerReference, bool) {
	others := slices.DeleteFunc(slices.Clone(owners), func(o metav1.OwnerReference) bool { return o.UID == to.GetUID() })
	at := slices.IndexFunc(others, func(o metav1.OwnerReference) bool { return o.UID == from })
	if at < 0 {
		return owners, false
	}
	others[at].Name, others[at].UID = to.GetName(), to.GetUID()
	return others, true
}
