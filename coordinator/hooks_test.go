package coordinator_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"

// A receiver is a webhook.
type receiver struct {
	hook migrate.Hook

	mu    sync.Mutex
	calls []migrate.HookCall
}

// listen sets a hook at all points, which is answered with the status that answer returns. h says what else it is.
func listen(t *testing.T, client *api.Client, h migrate.Hook, answer func(context.Context, migrate.HookCall) int) *receiver {
	t.Helper()
	r := new(receiver)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		var call migrate.HookCall
		body, err := io.ReadAll(req.Body)
		if err != nil { // it was given up
			return
		}
		if err := json.Unmarshal(body, &call); err != nil || req.Header.Get("Webhook-Id") != call.ID || req.Header.Get("Webhook-Signature") == "" {
			t.Errorf("%v: %s, %v", req.Header, body, err)
		}
		r.mu.Lock()
		r.calls = append(r.calls, call)
		r.mu.Unlock()
		w.WriteHeader(answer(req.Context(), call))
		fmt.Fprintln(w, "not now")
	}))
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	if h.Points == nil {
		h.Points, h.Timeout = migrate.Points, 10*time.Second
	}
	h.Name, h.URL, h.Secret = "it", server.URL, secret
	r.hook = h
	must(t, second(client.SetHook(t.Context(), h)))
	return r
}

// at answers with a status at one point, and 200 at the others.
func at(point migrate.Point, status int) func(context.Context, migrate.HookCall) int {
	return func(_ context.Context, call migrate.HookCall) int {
		if call.Point == point {
			return status
		}
		return http.StatusOK
	}
}

// heard are the points, those that were repeated once.
func (r *receiver) heard() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var points []string
	for _, call := range r.calls {
		points = append(points, string(call.Point))
	}
	return strings.Join(slices.Compact(points), " ")
}

func (r *receiver) last() migrate.HookCall {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.calls[len(r.calls)-1]
}

func awaitLog(t *testing.T, c *clustertest.Cluster, client *api.Client, id string, is func(migrate.HookLog) bool) (l migrate.HookLog) {
	t.Helper()
	c.Eventually("hooks are called", func() bool {
		all, err := client.Deliveries(t.Context(), id, "", 1)
		if err != nil || len(all) == 0 {
			return false
		}
		l = all[0]
		return is(l)
	})
	return l
}

func over(l migrate.HookLog) bool { return l.Over }

const allTheWay = "pre-move pre-freeze post-freeze pre-resume post-move"

func TestHooksAreCalled(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7, 8})
	client := c.Operator()
	var mu sync.Mutex
	var order []string
	note := func(what ...any) {
		mu.Lock()
		defer mu.Unlock()
		order = append(order, fmt.Sprint(what...))
	}
	c.World.OnStep(func(_ string, step agenttest.Step) {
		if step == agenttest.Start || step == agenttest.Freeze || step == agenttest.Prepare || step == agenttest.Run {
			note(step)
		}
	})
	for _, host := range []string{"host-a", "host-b"} {
		c.Agent(host).Hook = func(_ context.Context, req *migratev1.RunHookRequest) (*migratev1.RunHookResponse, error) {
			note(req.GetPoint(), "@", host)
			return &migratev1.RunHookResponse{}, nil
		}
	}
	seven := migrate.Match{Command: "7$"}
	must(t, second(client.SetHook(t.Context(), migrate.Hook{Name: "local", Match: seven, Points: migrate.Points, Program: "tell", Timeout: 10 * time.Second})))
	web := listen(t, client, migrate.Hook{Match: seven}, at("", 0))

	r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateDone)
	l := awaitLog(t, c, client, r.ID, over)
	mu.Lock()
	if got := strings.Join(slices.Compact(order), " "); got != "pre-move@host-a start pre-freeze@host-a freeze prepare post-freeze@host-a pre-resume@host-b run post-move@host-b" {
		t.Error(got)
	}
	mu.Unlock()
	there := migrate.Place{Host: "host-b", Address: "127.0.0.1", PID: 7}
	if call := web.last(); web.heard() != allTheWay || len(l.Deliveries) != 10 || call.To != there || *call.Now != there || call.Process.Command != "work 7" ||
		call.PredictedDowntimeMS != agenttest.PredictedMS || call.DowntimeMS != r.DowntimeMS {
		t.Errorf("%s; %+v; %+v", web.heard(), call, l)
	}

	// Neither of what does not match, nor of what cannot move.
	c.Settle(client, ask(t, client, api.MoveRequest{PID: 8, To: "host-b"}).ID, migrate.StateDone)
	c.Settle(client, ask(t, client, api.MoveRequest{PID: 77, To: "host-b"}).ID, migrate.StateRefused)
	if all, err := client.Deliveries(t.Context(), "", "local", 10); err != nil || len(all) != 1 || len(all[0].Deliveries) != 5 {
		t.Errorf("%+v, %v", all, err)
	}
}

// Only hooks in the freeze keep a migration from being armed. A hook that gains such points after arming is not called at them.
func TestHooksAndArming(t *testing.T) {
	t.Parallel()
	outside := []migrate.Point{migrate.PreMove, migrate.PreFreeze, migrate.PostMove, migrate.Aborted}
	for name, test := range map[string]struct {
		points        []migrate.Point
		veto          migrate.Point
		edited, armed bool
		state         migrate.State
		heard         string
	}{
		"outside the freeze": {points: outside, armed: true, state: migrate.StateDone, heard: "pre-move pre-freeze post-move"},
		"veto before arming": {points: outside, veto: migrate.PreFreeze, state: migrate.StateAborted, heard: "pre-move pre-freeze " + string(migrate.Aborted)},
		"edited after arming": {
			points: outside, veto: migrate.PreResume, edited: true, armed: true, state: migrate.StateDone, heard: "pre-move pre-freeze post-move",
		},
		"post-freeze": {points: []migrate.Point{migrate.PostFreeze}, state: migrate.StateDone, heard: "post-freeze"},
		"pre-resume":  {points: []migrate.Point{migrate.PreResume}, state: migrate.StateDone, heard: "pre-resume"},
	} {
		t.Run(name, func(t *testing.T) {
			c := withHosts(t, 1, []int{7})
			client := c.Operator()
			var armed atomic.Bool
			for _, host := range []string{"host-a", "host-b"} {
				c.Agent(host).Lie(func(answer any) {
					switch a := answer.(type) {
					case *migratev1.InspectResponse:
						a.CanArm = true
					case *migratev1.ReserveResponse:
						a.CanArm = true
					case *migratev1.FreezeResponse: // a destination receives this command only if the migration is armed
						armed.CompareAndSwap(false, host == "host-b")
					}
				})
			}
			web := listen(t, client, migrate.Hook{Points: test.points, Timeout: 10 * time.Second}, at(test.veto, http.StatusConflict))
			c.World.OnStep(func(_ string, step agenttest.Step) {
				if step == agenttest.Freeze && test.edited {
					h := web.hook
					h.Points = migrate.Points
					if _, err := client.SetHook(t.Context(), h); err != nil {
						t.Error(err)
					}
				}
			})
			r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, test.state)
			awaitLog(t, c, client, r.ID, over)
			if armed.Load() != test.armed || web.heard() != test.heard {
				t.Errorf("armed: %t; the hook was called at %q", armed.Load(), web.heard())
			}
		})
	}
}

func TestVetoes(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	for i, point := range migrate.Points[:4] {
		web := listen(t, client, migrate.Hook{OnFailure: migrate.FailureContinues}, at(point, http.StatusConflict))
		want := migrate.StateAborted
		if point == migrate.PreMove {
			want = migrate.StateRefused
		}
		r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, want)
		awaitLog(t, c, client, r.ID, over)
		reason := fmt.Sprintf("hook it vetoed the migration at %s: not now", point)
		if call := web.last(); r.Blockers[0].Code != migrate.CodeVetoed || r.Blockers[0].Detail != reason || !strings.Contains(call.Reason, reason) || call.Now.Host != "host-a" ||
			web.heard() != strings.Join(append(strings.Fields(allTheWay)[:i+1], "aborted"), " ") {
			t.Errorf("%+v; %s; %+v", r, web.heard(), call)
		}
	}
}

func TestHooksAreTriedAgain(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	var seen sync.Map
	listen(t, client, migrate.Hook{}, func(_ context.Context, call migrate.HookCall) int {
		if _, again := seen.LoadOrStore(call.ID, true); again {
			return http.StatusOK
		}
		return http.StatusServiceUnavailable
	})
	r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateDone)
	for _, d := range awaitLog(t, c, client, r.ID, over).Deliveries {
		if d.Result != migrate.ResultDelivered || d.Tries != 2 {
			t.Errorf("%+v", d)
		}
	}
}

func TestVetoEndsOthersTries(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	must(t, second(client.SetHook(t.Context(), migrate.Hook{Name: "dead", Points: migrate.Points[:1], URL: "http://127.0.0.1:1/", Secret: secret, Timeout: 2 * time.Minute})))
	listen(t, client, migrate.Hook{}, at(migrate.PreMove, http.StatusConflict))
	if r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateRefused); len(r.Blockers) != 1 {
		t.Errorf("%+v", r)
	}
}

func TestHooksThatFail(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	hangs := func(ctx context.Context, _ migrate.HookCall) int { <-ctx.Done(); return http.StatusOK }
	fails := func(pid int, options migrate.Options, want migrate.State, why string) {
		t.Helper()
		r := c.Settle(client, ask(t, client, api.MoveRequest{PID: pid, To: "host-b", Options: options}).ID, want)
		if len(r.Blockers) != 1 || r.Blockers[0].Code != migrate.CodeHookFailed || !strings.Contains(r.Blockers[0].Detail, why) {
			t.Errorf("%+v", r)
		}
	}
	listen(t, client, migrate.Hook{Points: []migrate.Point{migrate.PreResume}, Timeout: 50 * time.Millisecond}, hangs)
	fails(7, migrate.Options{}, migrate.StateAborted, "at pre-resume: no answer within 50ms")
	listen(t, client, migrate.Hook{Points: []migrate.Point{migrate.PostFreeze}, Timeout: time.Second}, hangs)
	fails(7, migrate.Options{Strict: true}, migrate.StateAborted, "would extend the downtime beyond")

	dead := migrate.Hook{Name: "it", Points: []migrate.Point{migrate.PreMove, migrate.PostMove}, URL: "http://127.0.0.1:1/private", Secret: secret, Timeout: time.Second, RetryFor: time.Second}
	must(t, second(client.SetHook(t.Context(), dead)))
	fails(7, migrate.Options{}, migrate.StateRefused, "hook it failed at pre-move: ")
	dead.OnFailure = migrate.FailureContinues
	must(t, second(client.SetHook(t.Context(), dead)))
	r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateDone)
	for _, d := range awaitLog(t, c, client, r.ID, over).Deliveries {
		if d.Result != migrate.ResultFailed || d.Tries > 4 || strings.Contains(d.Detail, "private") { // after 0, 100, 300 and 700 ms
			t.Errorf("%+v", d)
		}
	}
}

// An agent that would freeze without waiting for hooks, or cannot run them, is named.
func TestHooksAndOldAgents(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	c.Agent("host-a").Hook = nil
	c.World.AddProcess("host-b", 8)
	web := listen(t, client, migrate.Hook{}, at("", 0))
	r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateRefused)
	if migrate.Briefly(r.Blockers) != `version-mismatch: the agent on host-a, version "test", does not support hooks` || web.heard() != "" {
		t.Errorf("%+v, after %s", r, web.heard())
	}
	must(t, second(client.SetHook(t.Context(), migrate.Hook{Name: "it", Points: migrate.Points[:1], Program: "tell", Host: migrate.AtDestination, Timeout: 3 * time.Second})))
	r, err := client.Move(t.Context(), api.MoveRequest{PID: 8, From: "host-b", To: "host-a"})
	if must(t, err); !strings.Contains(c.Settle(client, r.ID, migrate.StateRefused).Blockers[0].Detail, "host-a does not support hooks") {
		t.Errorf("%+v", r)
	}
}

// A cancel does not wait for a hook, and the hook hears of it when it has answered.
func TestCancelDuringHook(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	for _, point := range []migrate.Point{migrate.PreMove, migrate.PreFreeze} {
		reached, answer := make(chan struct{}), make(chan struct{})
		web := listen(t, client, migrate.Hook{Points: []migrate.Point{point, migrate.Aborted}, Timeout: 2 * time.Minute}, func(ctx context.Context, call migrate.HookCall) int {
			if call.Point == point {
				close(reached)
				select {
				case <-answer:
				case <-ctx.Done():
				}
			}
			return http.StatusOK
		})
		r := ask(t, client, api.MoveRequest{PID: 7, To: "host-b"})
		c.Reach(string(point), reached)
		must(t, second(client.Cancel(t.Context(), r.ID)))
		if c.Settle(client, r.ID, migrate.StateAborted); web.heard() != string(point) {
			t.Errorf("before its answer it hears %s", web.heard())
		}
		close(answer)
		if awaitLog(t, c, client, r.ID, over); web.heard() != string(point)+" aborted" {
			t.Error(web.heard())
		}
	}
}

// The leader is killed while it calls a hook.
func TestHooksOutliveTheLeader(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, point := range []migrate.Point{migrate.PreMove, migrate.PreFreeze, migrate.PreResume, migrate.PostMove} {
		t.Run(string(point), func(t *testing.T) {
			c := withHosts(t, 3, []int{7})
			client := c.Operator()
			reached := make(chan struct{})
			var once sync.Once
			web := listen(t, client, migrate.Hook{}, func(ctx context.Context, call migrate.HookCall) int {
				if call.Point == point {
					once.Do(func() { close(reached); <-ctx.Done() })
				}
				return http.StatusOK
			})
			r := ask(t, client, api.MoveRequest{PID: 7, To: "host-b"})
			c.Reach(string(point), reached)
			c.Kill(c.Leader())
			c.Settle(client, r.ID, migrate.StateDone)
			l := awaitLog(t, c, client, r.ID, over)
			// Between the two that it stands still for nothing is written down.
			if heard := strings.Replace(web.heard(), "post-freeze pre-resume post-freeze", "post-freeze", 1); heard != allTheWay || len(l.Deliveries) != 5 {
				t.Errorf("%s: %+v", web.heard(), l)
			}
		})
	}
}

// The end of one migration is tried again and again, but not after the beginning of the next.
func TestHooksOfOneProcessAreInOrder(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	web := listen(t, client, migrate.Hook{}, func(_ context.Context, call migrate.HookCall) int {
		if call.Point == migrate.PostMove && call.Now.Host == "host-b" {
			return http.StatusBadGateway
		}
		return http.StatusOK
	})
	// This one would not hear that the next is aborted.
	must(t, second(client.SetHook(t.Context(), migrate.Hook{Name: "dead", Points: []migrate.Point{migrate.PostMove}, URL: "http://127.0.0.1:1/", Secret: secret})))
	end := func(l migrate.HookLog, hook string) (end migrate.Delivery) {
		for _, d := range l.Deliveries {
			if d.Hook == hook && d.Point == migrate.PostMove {
				end = d
			}
		}
		return end
	}
	there := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateDone)
	awaitLog(t, c, client, there.ID, func(l migrate.HookLog) bool { return end(l, "it").Tries > 1 })
	back, err := client.Move(t.Context(), api.MoveRequest{PID: 7, From: "host-b", To: "host-a"})
	must(t, err)
	awaitLog(t, c, client, back.ID, func(l migrate.HookLog) bool { return end(l, "it").Result == migrate.ResultDelivered })
	l := awaitLog(t, c, client, there.ID, func(migrate.HookLog) bool { return true })
	if d := end(l, "it"); d.Result != migrate.ResultSuperseded || d.Detail != "HTTP status 502 Bad Gateway" || end(l, "dead").Result != migrate.ResultPending || web.heard() != allTheWay+" "+allTheWay {
		t.Errorf("%+v: %s", l, web.heard())
	}
	must(t, second(client.RemoveHook(t.Context(), "dead")))
	awaitLog(t, c, client, there.ID, over)
}

func TestSecretsAreNotTold(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	client := c.Operator()
	h := migrate.Hook{Name: "it", Points: migrate.Points, URL: "https://lb.example/", Secret: secret}
	set, err := client.SetHook(t.Context(), h)
	listed, listErr := client.Hooks(t.Context())
	removed, removeErr := client.RemoveHook(t.Context(), "it")
	must(t, err, listErr, removeErr)
	h.Secret += "!"
	all := []any{set, listed, removed, second(client.SetHook(t.Context(), h))}
	for e, err := range client.Events(t.Context(), new(uint64(0))) {
		if must(t, err); e.Kind == api.EventHook {
			all = append(all, *e.Hook)
			break
		}
	}
	audit, err := os.ReadFile(filepath.Join(c.Config("one").DataDir, "audit.log"))
	if told := fmt.Sprint(all, string(audit)); err != nil || strings.Contains(told, secret[6:]) || !strings.Contains(told, "needs a secret") {
		t.Errorf("%s, %v", told, err)
	}
	for _, limited := range []*api.Client{c.Client(trust.RoleOperator, "otto?host=host-a"), c.Client(trust.RoleOperator, "uma?uid=1000"), c.Client(trust.RoleAgent, "host-a")} {
		for _, err := range []error{second(limited.Hooks(t.Context())), second(limited.SetHook(t.Context(), set)), second(limited.Deliveries(t.Context(), "", "", 1))} {
			if code(err) != api.CodeForbidden {
				t.Error(err)
			}
		}
	}
}
