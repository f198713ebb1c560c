// Package metrics is what one coordinator tells Prometheus; docs/metrics.md has the list. Migrations are counted by the server that leads
// when they end, so the sum over all servers is the cluster's. Its methods may be called from any goroutine.
package metrics

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// A Moment is how things stand. Only the leader tells of migrations and drains.
type Moment struct {
	Status     api.Status
	Migrations []migrate.Report
	Drains     []migrate.Drain
	Expiries   map[trust.Identity]time.Time // of certificates
}

// Metrics serves them.
type Metrics struct {
	http.Handler
	ended            *prometheus.CounterVec
	incomplete       prometheus.Counter
	bytes, wireBytes prometheus.Counter
	downtime, total  prometheus.Histogram
	phases, hooks    *prometheus.HistogramVec
	deliveries       *prometheus.CounterVec
}

var (
	ends   = []migrate.State{migrate.StateDone, migrate.StateAborted, migrate.StateRefused, migrate.StateRehearsed, migrate.StateReverted, migrate.StateLost}
	ways   = []migrate.State{migrate.StatePending, migrate.StatePreflight, migrate.StatePrecopy, migrate.StateFrozen, migrate.StatePrepared, migrate.StateCommitted}
	phases = []string{
		migrate.PhasePreflight, migrate.PhasePrecopy, migrate.PhaseStop, migrate.PhaseDump, migrate.PhaseTransfer, migrate.PhaseRestore,
		migrate.PhaseDecide, migrate.PhaseResume,
	}
)

// New calls now for each scrape.
func New(now func() Moment) *Metrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(gauges(now), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	with := promauto.With(registry)
	m := &Metrics{
		Handler: promhttp.HandlerFor(registry, promhttp.HandlerOpts{}),
		ended: with.NewCounterVec(prometheus.CounterOpts{
			Name: "pagurus_migrations_ended_total", Help: "Finished migrations, by final state.",
		}, []string{"state"}),
		incomplete: with.NewCounter(prometheus.CounterOpts{
			Name: "pagurus_migrations_incomplete_total", Help: "Migrations that ended as DONE, but lost state after the commit.",
		}),
		bytes:     with.NewCounter(prometheus.CounterOpts{Name: "pagurus_page_bytes_total", Help: "Bytes of memory copied by finished migrations."}),
		wireBytes: with.NewCounter(prometheus.CounterOpts{Name: "pagurus_wire_bytes_total", Help: "Bytes sent over the network by finished migrations."}),
		downtime: with.NewHistogram(prometheus.HistogramOpts{
			Name: "pagurus_downtime_seconds", Help: "Downtime of successful migrations.", Buckets: prometheus.ExponentialBuckets(0.002, 2, 13),
		}),
		total: with.NewHistogram(prometheus.HistogramOpts{
			Name: "pagurus_migration_seconds", Help: "Duration of successful migrations, including time in the queue.", Buckets: prometheus.ExponentialBuckets(0.1, 2, 16),
		}),
		phases: with.NewHistogramVec(prometheus.HistogramOpts{
			Name: "pagurus_phase_seconds", Help: "Duration of each phase of successful migrations.", Buckets: prometheus.ExponentialBuckets(0.0005, 4, 11),
		}, []string{"phase"}),
		deliveries: with.NewCounterVec(prometheus.CounterOpts{
			Name: "pagurus_hook_deliveries_total", Help: "Hook deliveries, by hook point and final result.",
		}, []string{"point", "result"}),
		hooks: with.NewHistogramVec(prometheus.HistogramOpts{
			Name: "pagurus_hook_seconds", Help: "Duration of hook deliveries, including retries.", Buckets: prometheus.ExponentialBuckets(0.001, 4, 11),
		}, []string{"point"}),
	}
	// A rate does not see the first step of a series that begins above zero.
	for _, state := range ends {
		m.ended.WithLabelValues(string(state))
	}
	for _, phase := range phases {
		m.phases.WithLabelValues(phase)
	}
	for _, point := range migrate.Points {
		m.hooks.WithLabelValues(string(point))
		for _, result := range []migrate.Result{migrate.ResultDelivered, migrate.ResultVetoed, migrate.ResultFailed, migrate.ResultSuperseded} {
			m.deliveries.WithLabelValues(string(point), string(result))
		}
	}
	return m
}

// Delivered counts a delivery that has ended.
func (m *Metrics) Delivered(d migrate.Delivery) {
	m.deliveries.WithLabelValues(string(d.Point), string(d.Result)).Inc()
	m.hooks.WithLabelValues(string(d.Point)).Observe(d.MS / 1000)
}

// Turned counts a migration that has got another state, if that is its last.
func (m *Metrics) Turned(record migrate.Record) {
	if !record.State.Final() {
		return
	}
	r := record.Report()
	m.ended.WithLabelValues(string(r.State)).Inc()
	m.bytes.Add(float64(r.Bytes))
	m.wireBytes.Add(float64(r.WireBytes))
	if r.State != migrate.StateDone {
		return
	}
	if r.Incomplete {
		m.incomplete.Inc()
	}
	m.downtime.Observe(r.DowntimeMS / 1000)
	m.total.Observe(r.TotalMS / 1000)
	for _, phase := range phases { // not whatever an agent has named
		if ms, ok := r.PhasesMS[phase]; ok {
			m.phases.WithLabelValues(phase).Observe(ms / 1000)
		}
	}
}

var (
	build     = prometheus.NewDesc("pagurus_build_info", "Always 1, labelled with the coordinator's version.", []string{"version"}, nil)
	leads     = prometheus.NewDesc("pagurus_raft_leader", "1 if this coordinator is the Raft leader, otherwise 0.", nil, nil)
	term      = prometheus.NewDesc("pagurus_raft_term", "Current Raft term.", nil, nil)
	last      = prometheus.NewDesc("pagurus_raft_last_index", "Index of the last entry in this coordinator's Raft log.", nil, nil)
	applied   = prometheus.NewDesc("pagurus_raft_applied_index", "Index of the last Raft log entry applied by this coordinator.", nil, nil)
	members   = prometheus.NewDesc("pagurus_members", "Cluster members known to this coordinator, by role and gossip status.", []string{"role", "status"}, nil)
	fenced    = prometheus.NewDesc("pagurus_fenced_copies", "Migrated processes that a host still runs although it was fenced.", []string{"host"}, nil)
	expiry    = prometheus.NewDesc("pagurus_certificate_expiry_timestamp_seconds", "Expiry time of the certificates of the CA, this coordinator and the agents.", []string{"role", "name"}, nil)
	underWay  = prometheus.NewDesc("pagurus_migrations", "Unfinished migrations, by state. PENDING migrations are queued.", []string{"state"}, nil)
	rate      = prometheus.NewDesc("pagurus_copy_bytes_per_second", "Current memory copy rate of active migrations.", nil, nil)
	dirtyRate = prometheus.NewDesc("pagurus_dirty_bytes_per_second", "Current rate at which migrating processes dirty memory.", nil, nil)
	trees     = prometheus.NewDesc("pagurus_drain_trees", "Process trees on drained hosts, by host and state.", []string{"host", "state"}, nil)
)

type gauges func() Moment

func (g gauges) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{build, leads, term, last, applied, members, fenced, expiry, underWay, rate, dirtyRate, trees} {
		to <- d
	}
}

func (g gauges) Collect(to chan<- prometheus.Metric) {
	tell := func(d *prometheus.Desc, value float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	now := g()
	status := now.Status
	tell(build, 1, status.Version)
	tell(term, float64(status.Term))
	tell(last, float64(status.Last))
	tell(applied, float64(status.Applied))
	for id, expires := range now.Expiries {
		tell(expiry, float64(expires.Unix()), string(id.Role), id.Name)
	}
	heard := make(map[[2]string]float64)
	for _, s := range status.Servers {
		heard[[2]string{"coordinator", s.Status}]++
	}
	for _, h := range status.Hosts {
		heard[[2]string{"agent", h.Status}]++
		tell(fenced, float64(h.FencedCopies), h.Name)
	}
	for labels, n := range heard {
		tell(members, n, labels[:]...)
	}
	if !status.Leads {
		tell(leads, 0)
		return
	}
	tell(leads, 1)
	states := make(map[migrate.State]float64)
	var copied, written float64
	for _, r := range now.Migrations {
		if states[r.State]++; r.Progress != nil {
			copied, written = copied+r.Progress.RateBytes, written+r.Progress.DirtyRateBytes
		}
	}
	for _, state := range ways {
		tell(underWay, states[state], string(state))
	}
	tell(rate, copied)
	tell(dirtyRate, written)
	for _, d := range now.Drains {
		for _, state := range []migrate.TreeState{migrate.TreeWaiting, migrate.TreeMoving, migrate.TreeMoved, migrate.TreeStays} {
			tell(trees, float64(d.Count(state)), d.Host, string(state))
		}
	}
}
