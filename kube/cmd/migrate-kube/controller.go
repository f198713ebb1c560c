package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/faultpoint"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/internal/controller"
	"github.com/pagurus-project/pagurus/kube/internal/dependents"
	"github.com/pagurus-project/pagurus/kube/internal/endpoints"
	"github.com/pagurus-project/pagurus/kube/internal/eviction"
	"github.com/pagurus-project/pagurus/kube/internal/membership"
)

// webhookName and identityName are those of the chart's validating and mutating webhook configurations.
const webhookName, identityName = "pagurus-evictions", "pagurus-identity"

type controllerOptions struct {
	*connection
	socket, stateDir, coordinatorNodes, probes, metrics string
	linger, keepVolumes                                 time.Duration
	leaderElect                                         bool
}

func newController(c *connection) *cobra.Command {
	o := &controllerOptions{connection: c}
	cmd := &cobra.Command{
		Use:     "controller",
		Short:   "Reconcile PodMigrations, and turn evictions into them",
		Args:    cobra.NoArgs,
		PreRunE: c.open,
		RunE:    func(*cobra.Command, []string) error { return o.run(ctrl.SetupSignalHandler()) },
	}
	flags := cmd.Flags()
	flags.StringVarP(&c.overrides.Context.Namespace, "namespace", "n", "", "`NAMESPACE` of the Helm release")
	flags.StringVar(&o.socket, "socket", "", "use an existing Pagurus cluster, through the agent's socket at this `PATH`")
	flags.StringVar(&o.stateDir, "state-dir", "/run/pagurus-kube", "`DIRECTORY` for temporary files")
	flags.StringVar(&o.coordinatorNodes, "coordinator-nodes", "", "label `SELECTOR` of the nodes that may run a coordinator")
	flags.StringVar(&o.probes, "probe-address", "", "`ADDRESS` at which to serve /readyz")
	flags.DurationVar(&o.linger, "linger", -time.Second, "default time for which a source pod outlives the hand-over; negative: as long as each needs")
	flags.DurationVar(&o.keepVolumes, "keep-volumes", 24*time.Hour, "time for which the old volume of a copied claim is kept")
	flags.StringVar(&o.metrics, "metrics-address", "", "`ADDRESS` at which to serve /metrics")
	flags.BoolVar(&o.leaderElect, "leader-elect", true, "hold a Lease, so that only one replica reconciles")
	return cmd
}

func (o *controllerOptions) run(ctx context.Context) error {
	if err := os.MkdirAll(o.stateDir, 0o700); err != nil {
		return err
	}
	authority, err := o.trustWebhook(ctx)
	if err != nil {
		return fmt.Errorf("setting up the webhook's certificate: %w", err)
	}
	m, err := ctrl.NewManager(o.config, ctrl.Options{
		Scheme: o.client.Scheme(), Metrics: metrics.Options{BindAddress: cmp.Or(o.metrics, "0")}, HealthProbeBindAddress: o.probes,
		LeaderElection: o.leaderElect, LeaderElectionID: "pagurus-controller", LeaderElectionNamespace: o.namespace, LeaderElectionReleaseOnCancel: true,
		WebhookServer: webhook.NewServer(webhook.Options{TLSOpts: []func(*tls.Config){func(c *tls.Config) {
			c.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &authority.Webhook, nil }
		}}}),
	})
	if err != nil {
		return err
	}
	for path, required := range map[string]bool{"/if-possible": false, "/required": true} {
		m.GetWebhookServer().Register(path, &admission.Webhook{Handler: &eviction.Webhook{Client: o.client, Namespace: o.namespace, Required: required}})
	}
	m.GetWebhookServer().Register("/owners", &admission.Webhook{Handler: dependents.Webhook{Client: o.client}})
	m.GetWebhookServer().Register("/endpoints", &admission.Webhook{Handler: endpoints.Webhook{Client: o.client}})
	r := &controller.Reconciler{
		Client: o.client, Events: m.GetEventRecorder("pagurus.io/migrate-kube"), Namespace: o.namespace, Linger: o.linger, KeepVolumes: o.keepVolumes,
		Hold: func(point string) { faultpoint.Hold(directory(o.stateDir), point) },
	}
	if r.Dependents, err = dependents.NewClient(o.config); err != nil {
		return err
	}
	r.Coordinators, err = o.coordinators(m, authority)
	if err := errors.Join(err, r.Register(m), m.AddReadyzCheck("webhook", m.GetWebhookServer().StartedChecker()), m.Add(manager.RunnableFunc(o.keepTrust))); err != nil {
		return err
	}
	return m.Start(ctx)
}

func (o *controllerOptions) coordinators(m ctrl.Manager, authority *membership.Authority) (func() (*api.Client, error), error) {
	if o.socket != "" {
		c, err := api.NewClient(api.Config{Socket: o.socket, Patience: time.Second})
		return func() (*api.Client, error) { return c, nil }, err
	}
	eligible, err := labels.Parse(o.coordinatorNodes)
	if err != nil {
		return nil, fmt.Errorf("--coordinator-nodes: %w", err)
	}
	s, err := membership.NewService(o.client, o.namespace, authority, eligible, o.stateDir)
	return s.Coordinators, errors.Join(err, m.Add(s))
}

// trustWebhook gives the API server the CA of the webhook's certificate.
func (o *controllerOptions) trustWebhook(ctx context.Context) (*membership.Authority, error) {
	var config admissionv1.ValidatingWebhookConfiguration
	if err := o.client.Get(ctx, client.ObjectKey{Name: webhookName}, &config); err != nil || len(config.Webhooks) == 0 {
		return nil, cmp.Or(err, errors.New(webhookName+" has no webhooks"))
	}
	var host string
	if c := config.Webhooks[0].ClientConfig; c.Service != nil {
		host = c.Service.Name + "." + c.Service.Namespace + ".svc"
	} else if u, err := url.Parse(*c.URL); err == nil { // the API server has validated it
		host = u.Hostname()
	}
	authority, err := membership.LoadAuthority(ctx, o.client, o.namespace, host)
	if err != nil {
		return nil, err
	}
	identity := &admissionv1.MutatingWebhookConfiguration{ObjectMeta: metav1.ObjectMeta{Name: identityName}}
	err = o.edit(ctx, identity, func() {
		for i := range identity.Webhooks {
			identity.Webhooks[i].ClientConfig.CABundle = authority.WebhookCA
		}
	})
	return authority, errors.Join(err, o.edit(ctx, &config, func() {
		for i := range config.Webhooks {
			config.Webhooks[i].ClientConfig.CABundle = authority.WebhookCA
		}
	}))
}

func (o *controllerOptions) edit(ctx context.Context, object client.Object, change func()) error {
	err := o.client.Get(ctx, client.ObjectKeyFromObject(object), object)
	before := object.DeepCopyObject().(client.Object)
	if change(); err != nil || equality.Semantic.DeepEqual(before, object) {
		return err
	}
	return o.client.Patch(ctx, object, client.StrategicMergeFrom(before))
}

// keepTrust repeats that, because a deployment tool may replace the object.
func (o *controllerOptions) keepTrust(ctx context.Context) error {
	for wait.Sleep(ctx, 30*time.Second) {
		if _, err := o.trustWebhook(ctx); err != nil {
			slog.Warn("cannot check the webhook's CA", "error", err)
		}
	}
	return nil
}

// A directory is a [faultpoint.Directory].
type directory string

func (d directory) Open(name string) (fs.File, error) { return os.DirFS(string(d)).Open(name) }
func (d directory) Remove(name string) error          { return os.Remove(filepath.Join(string(d), name)) }
