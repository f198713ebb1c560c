package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/lab"
)

// steps are the controller's fault points, in order. Each comes after an effect and before the status records it.
var steps = []string{"survey", "created", "expect", "link", "requested", "committed", "opened", "locked", "released", "adopted", "deleted", "close", "unlink", "end"}

// hold makes a daemon stop at a point. The result waits for that, calls f and lets the daemon continue.
func (c *cluster) hold(host, daemon, dir, point string) (release func(f func())) {
	root, err := c.host(host).Root()
	c.check(err)
	file, d := root+dir+"/hold", c.host(host).Daemon(daemon)
	c.check(os.WriteFile(file, []byte(point), 0o600))
	c.t.Cleanup(func() { os.Remove(file) })
	return func(f func()) {
		c.t.Helper()
		c.await(daemon+" to reach "+point, func() bool {
			_, err := os.Stat(file)
			pid, _ := d.PID(c.ctx())
			stat, _ := os.ReadFile(fmt.Sprintf("%s/proc/%d/stat", root, pid))
			return err != nil && bytes.Contains(stat, []byte(") T "))
		})
		defer func() { _ = d.Signal(c.ctx(), syscall.SIGCONT) }() // f may have killed it
		f()
	}
}

func (c *cluster) holdController(point string) func(func()) {
	return c.hold(nodeC, "migrate-kube", controllerState, point)
}

func (c *cluster) holdAgent(host, point string) func(func()) {
	return c.hold(host, "agent", filepath.Dir(lab.AgentSocket), point)
}

// kill waits for a daemon to be back from its last death.
func (c *cluster) kill(d *lab.Daemon) {
	c.await("a daemon to kill", func() bool { return d.Kill(c.ctx()) == nil })
}

// disturb migrates an app, and calls f at each of some steps.
func (c *cluster) disturb(app string, at []string, f func()) {
	c.t.Helper()
	release := c.holdController(at[0])
	m := c.start(app, v1alpha1.Spec{})
	for _, next := range append(slices.Clone(at[1:]), "none") {
		release(func() {
			release = c.holdController(next)
			f()
		})
	}
	c.awaitPhase(m, v1alpha1.Succeeded)
}

// serving deploys Redis with clients. The result verifies that nobody has noticed anything since.
func (c *cluster) serving(file, app string, flags ...string) (verify func()) {
	c.deploy(file, app)
	address, _ := c.service(app)
	clients, id := c.checkerOnHost(nodeC, append(flags, "-connections=5", address)...), c.runID(app)
	c.guard(app)
	return func() {
		c.t.Helper()
		c.progress(clients)
		c.noRestarts()
		c.equal("the run ID", c.runID(app), id)
		c.equal("copies", c.copies("redis-server"), 1)
		c.nothingLeft()
	}
}

func TestKill(t *testing.T) {
	c := newCluster(t)
	killController := func() { c.kill(c.controller()) }
	c.run("Controller/Deployment", func(c *cluster) {
		verify := c.serving("redis", "redis", "-churn")
		c.disturb("redis", steps, killController)
		verify()
	})
	c.run("Controller/Job", func(c *cluster) {
		c.deploy("job", "count")
		defer c.guard()()
		c.disturb("count", steps, killController)
		c.finishJob()
	})
	c.run("Controller/StatefulSet", func(c *cluster) {
		verify := c.serving("statefulset", "store", "-churn")
		first := slices.DeleteFunc(slices.Clone(steps), func(s string) bool { return s == "locked" || s == "released" })
		c.disturb("store", slices.Concat(first, first[1:]), killController)
		verify()
	})
	c.run("Daemons", func(c *cluster) {
		verify := c.serving("redis", "redis", "-churn")
		c.disturb("redis", slices.DeleteFunc(slices.Clone(steps), func(s string) bool { return s == "link" || s == "requested" }), func() { // those may abort; see Agent
			for _, h := range c.bed.Lab.Hosts() {
				c.kill(h.Daemon("agent"))
				c.kill(h.Daemon("coordinator"))
			}
		})
		verify()
	})
	c.run("Agent", testKillAgent)
	c.run("Late agent", testLateAgent)
	c.run("Frozen source", testFrozenSource)
	c.run("Delete", testDeletePods)
	c.run("Delete unnoticed", testDeleteUnnoticed)
	c.run("API server", func(c *cluster) {
		verify := c.serving("redis", "redis")
		c.disturb("redis", steps, func() { c.kill(c.ControlPlane.Daemon("kube-apiserver")) })
		verify()
	})
}

func other(node string) string { return map[string]string{nodeA: nodeB, nodeB: nodeA}[node] }

// The only possible destination has no agent when the replacement is created.
func testLateAgent(c *cluster) {
	verify := c.serving("redis", "redis")
	agent := c.host(nodeB).Daemon("agent")
	c.check(agent.Stop(c.ctx()))
	m := c.start("redis", v1alpha1.Spec{})
	c.awaitPhase(m, v1alpha1.Refused)
	c.equal("the refusal names the node", strings.Contains(m.Status.Message, nodeB), true)

	release := c.holdController("created")
	m = c.start("redis", v1alpha1.Spec{})
	release(func() { c.check(agent.Start(c.ctx())) })
	c.awaitPhase(m, v1alpha1.Succeeded)
	verify()
}

func testKillAgent(c *cluster) {
	verify := c.serving("full", "redis")
	for _, point := range []string{"reserving", "copying", "stopped", "built", "promising", "promised", "committing", "announced", "ran", "disposing", "disposed"} {
		c.t.Log(point)
		before := c.awaitReady("redis")
		victim := before.Spec.NodeName
		if slices.Contains([]string{"reserving", "built", "committing", "announced", "ran"}, point) {
			victim = other(victim)
		}
		release := c.holdAgent(victim, point)
		m := c.start("redis", v1alpha1.Spec{})
		release(func() { c.kill(c.host(victim).Daemon("agent")) })
		c.awaitPhase(m, v1alpha1.Succeeded, v1alpha1.Aborted, v1alpha1.Refused)
		c.equal("the pod was replaced", c.pod("redis").UID != before.UID, m.Status.Phase == v1alpha1.Succeeded)
		verify()
	}
}

// The source's containers die after the commit, as from a failed probe or a reboot, while its agent cannot act.
func testFrozenSource(c *cluster) {
	c.deploy("redis", "redis")
	source, id := c.pod("redis"), c.runID("redis")
	releaseAgent, releaseController := c.holdAgent(nodeA, "disposing"), c.holdController("committed")
	m := c.start("redis", v1alpha1.Spec{})
	releaseController(func() {
		releaseAgent(func() { c.kill(c.host(nodeA).Daemon("agent")) })
		for _, victims := range []string{"redis-server|pagurus-away", "sleep"} { // the second is the sandbox
			c.kubectl("delete", "events", "--all")
			c.on(nodeA, "sh", "-c", "kill -9 $(pgrep -x '"+victims+"')")
			c.await("the kubelet to try a restart", func() bool { return strings.Contains(c.kubectl("events", "--for=pod/"+source.Name), "etc-hosts") })
			c.equal("copies", c.copies("redis-server"), 1)
		}
	})
	c.awaitPhase(m, v1alpha1.Succeeded, v1alpha1.Incomplete)
	c.equal("the run ID", c.runID("redis"), id)
	c.nothingLeft()
}

func testDeletePods(c *cluster) {
	c.deploy("redis", "redis")
	for _, test := range []struct {
		at, victim string
		want       v1alpha1.Phase
		survives   bool
	}{
		{"expect", "replacement", v1alpha1.Aborted, true},
		{"link", "replacement", v1alpha1.Aborted, true},
		{"link", "source", v1alpha1.Aborted, false},
		{"locked", "source", v1alpha1.Succeeded, true},
		{"deleted", "source", v1alpha1.Succeeded, true},
		{"committed", "replacement", v1alpha1.Incomplete, false},
		{"released", "replacement", v1alpha1.Incomplete, false},
	} {
		c.t.Log(test)
		id, release := c.runID("redis"), c.holdController(test.at)
		m := c.start("redis", v1alpha1.Spec{})
		release(func() {
			step := c.refresh(m).Step
			name := map[string]string{"source": step.Source.Name, "replacement": step.Replacement.Name}[test.victim]
			c.kubectl("delete", "pod", name, "--now", fmt.Sprint("--wait=", test.at != "deleted"))
		})
		c.awaitPhase(m, test.want)
		c.awaitReady("redis")
		c.equal("the process survives", c.runID("redis") == id, test.survives)
		c.equal("copies", c.copies("redis-server"), 1)
		c.nothingLeft()
	}
}

// The replacement is deleted with a long grace period while the controller cannot cancel the migration.
func testDeleteUnnoticed(c *cluster) {
	verify := c.serving("redis", "redis")
	releaseAgent, releaseController := c.holdAgent(nodeA, "promising"), c.holdController("requested")
	m := c.start("redis", v1alpha1.Spec{})
	releaseController(func() {
		releaseAgent(func() {
			c.kubectl("delete", "pod", c.refresh(m).Step.Replacement.Name, "--grace-period=3600", "--wait=false")
			c.await("the skeleton to be killed", func() bool { return c.on(nodeB, "sh", "-c", "pgrep -f ^redis-server -r R,S,D,t,T; true") == "" })
		})
	})
	c.awaitPhase(m, v1alpha1.Aborted)
	verify()
}
