// Package metrics defines the controller's Prometheus metrics, which controller-runtime serves with its own.
package metrics

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"sigs.k8s.io/controller-runtime/pkg/metrics"
)

var factory = promauto.With(metrics.Registry)

// The metrics. docs/kubernetes-reference.md lists them.
var (
	Migrations = factory.NewCounterVec(prometheus.CounterOpts{
		Name: "pagurus_pod_migrations_total", Help: "PodMigrations that have ended, by final phase.",
	}, []string{"phase"})
	PhaseSeconds = factory.NewHistogramVec(prometheus.HistogramOpts{
		Name: "pagurus_pod_migration_phase_seconds", Help: "Time spent in each phase.", Buckets: prometheus.ExponentialBuckets(0.25, 2, 13),
	}, []string{"phase"})
	DowntimeSeconds = factory.NewHistogram(prometheus.HistogramOpts{
		Name: "pagurus_pod_downtime_seconds", Help: "Downtime of the PodMigrations that have committed.", Buckets: prometheus.ExponentialBuckets(0.005, 2, 12),
	})
	Errors = factory.NewCounter(prometheus.CounterOpts{
		Name: "pagurus_pod_reconcile_errors_total", Help: "Reconciles that have failed and are retried.",
	})
	Fallbacks = factory.NewCounter(prometheus.CounterOpts{
		Name: "pagurus_pod_eviction_fallbacks_total", Help: "Eviction requests that were allowed because the pod cannot migrate.",
	})
	Aliases = factory.NewGauge(prometheus.GaugeOpts{
		Name: "pagurus_pod_aliases", Help: "Former addresses that are kept for running pods.",
	})
)
