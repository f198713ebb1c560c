package e2e

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/migrate"
)

// BenchmarkDowntime migrates the same Redis as a pod and as a plain process in turn, each under 50 clients, and reports the medians.
func BenchmarkDowntime(b *testing.B) {
	c := newCluster(b)
	const service = "10.77.0.100"
	c.deploy("redis", "redis")
	address, _ := c.service("redis")
	c.sh("migratectl address add " + service + "/24 --host " + nodeA)
	plain, err := c.bed.Start(c.ctx(), nodeA, "sh", "-c", "echo ready; exec redis-server --protected-mode no --save ''")
	c.check(err)
	clients := []checker{c.checkerOnHost(nodeC, "-connections=50", "-pause=100ms", address), c.checkerOnHost(nodeC, "-connections=50", "-pause=100ms", service+":6379")}
	reports := make(map[string][]migrate.Report)
	for b.Loop() {
		m := c.start("redis", v1alpha1.Spec{})
		c.kubectl("wait", "podmigration/"+m.Name, "--for=jsonpath={.status.phase}=Succeeded", "--timeout=2m") // polling would disturb it
		var ofPod migrate.Report
		_, _, err := c.bed.Run(c.ctx(), &ofPod, "show", c.refresh(m).Step.Migration)
		c.check(err)
		c.progress(clients...)
		moved, err := c.bed.Move(c.ctx(), plain, other(plain.Host))
		c.check(err)
		c.equal("the plain move", moved.State, migrate.StateDone)
		reports["pod"], reports["plain"] = append(reports["pod"], ofPod), append(reports["plain"], moved.Report)
	}
	medians := make(map[string]float64)
	for name, all := range reports {
		slices.SortFunc(all, func(x, y migrate.Report) int { return cmp.Compare(x.DowntimeMS, y.DowntimeMS) })
		median := all[len(all)/2]
		medians[name] = median.DowntimeMS
		b.ReportMetric(median.DowntimeMS, name+"-ms")
		b.Logf("%s: %.1f to %.1f ms; the median has the phases %v", name, all[0].DowntimeMS, all[len(all)-1].DowntimeMS, median.PhasesMS)
	}
	b.ReportMetric(medians["pod"]/medians["plain"], "ratio")
	b.ReportMetric(0, "ns/op")
}

// BenchmarkClaim migrates two pods in turn, and compares the medians of each freeze. One has an empty claim. The other has 5 GiB
// in open files, and rewrites random pages of them at 5 MiB/s.
func BenchmarkClaim(b *testing.B) {
	c := newCluster(b)
	gibibytes := map[string]int{"empty": 0, "full": 5}
	for app, n := range gibibytes {
		c.applyf("{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %s}, spec: {%s}}", app, claimSpec)
		c.workload("Pod", app, fmt.Sprintf(`volumes: [{name: v, persistentVolumeClaim: {claimName: %s}}],
			containers: [{name: main, %s, command: [rewriter, -gibibytes=%d, /v], volumeMounts: [{name: v, mountPath: /v}]}]`, app, withImage, n))
		c.await("the files", func() bool { return c.logOf(app, "main")() == "ready" })
	}
	freezes := make(map[string][]float64)
	for b.Loop() {
		for app := range gibibytes {
			m := c.start(app, v1alpha1.Spec{})
			_, err := c.Run(b.Context(), "kubectl", "wait", "podmigration/"+m.Name, "--for=condition=Finished", "--timeout=10m")
			c.check(err)
			c.awaitPhase(m, v1alpha1.Succeeded)
			var second migrate.Report
			_, _, err = c.bed.Run(c.ctx(), &second, "show", m.Status.Step.Migration)
			c.check(err)
			for step, ms := range map[string]float64{"-1": m.Status.Downtime.Seconds()*1000 - second.DowntimeMS, "-2": second.DowntimeMS} {
				freezes[app+step] = append(freezes[app+step], ms)
			}
			c.kubectl("patch", "pv", m.Status.Volumes[0].From, "-p", `{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}`)
			c.await("the old volume to go", func() bool { return c.volumes("pagurus.io/replaced") == "" })
		}
	}
	b.Logf("%v\n%s", freezes, c.sh(`migratectl migrations --json | jq -c '.. | select(.phases_ms?) | [.from, .to, .bytes, .rounds[-1].pages, (.phases_ms | map_values(round))]'`))
	median := func(name string) float64 {
		ms := slices.Sorted(slices.Values(freezes[name]))[len(freezes[name])/2]
		b.ReportMetric(ms, name+"-ms")
		return ms
	}
	for _, step := range []string{"-1", "-2"} {
		b.ReportMetric(median("full"+step)/median("empty"+step), "ratio"+step)
	}
	b.ReportMetric(0, "ns/op")
}

// BenchmarkDrain drains ten small pods, one of them a StatefulSet's, under the release -old and then under this tree, with the charts' defaults.
func BenchmarkDrain(b *testing.B) {
	c := oldCluster(b)
	c.optIn("required")
	c.deploy("redis", "redis")
	c.deploy("statefulset", "store")
	c.kubectl("cordon", nodeB)
	c.kubectl("scale", "deployment/redis", "--replicas=9")
	c.kubectl("rollout", "status", "deployment/redis")
	node, seconds := nodeA, []float64(nil)
	drain := func() float64 {
		c.kubectl("uncordon", other(node))
		began := time.Now()
		c.drainAll(node)
		node = other(node)
		return time.Since(began).Seconds()
	}
	old := drain()
	c.kubectl("uncordon", nodeA)
	c.upgrade()
	for b.Loop() {
		seconds = append(seconds, drain())
	}
	c.noRestarts()
	slices.Sort(seconds)
	b.Logf("old: %.0f s; new: %.0f s", old, seconds)
	b.ReportMetric(seconds[len(seconds)/2]/old, "ratio")
	b.ReportMetric(0, "ns/op")
}
