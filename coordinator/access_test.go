package coordinator_test

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// TestWhoMay has the holders of all kinds of certificates and tokens ask for everything, by way of a server that does not lead.
func TestWhoMay(t *testing.T) {
	c := clustertest.Start(t, 3)
	c.World.AddProcess("host-a", 7)
	ctx, follower := t.Context(), c.Follower()
	others, err := c.Operator().Move(ctx, api.MoveRequest{PID: 8, From: "host-a", To: "host-c"})
	if err != nil {
		t.Fatal(err)
	}
	c.Settle(c.Operator(), others.ID, migrate.StateRefused)
	move := func(to string, o migrate.Options) func(*api.Client) error {
		return func(client *api.Client) error {
			return second(client.Move(ctx, api.MoveRequest{PID: 9, From: "host-a", To: to, Options: o}))
		}
	}
	holders := []struct {
		role trust.Role
		name string
	}{
		{trust.RoleOperator, "anna"},
		{trust.RoleOperator, "hosts?host=host-a&host=%2A-b"},
		{trust.RoleOperator, "user?uid=1000"},
		{trust.RoleViewer, "eve"},
		{trust.RoleAgent, "host-b"},
	}
	bearers := make(map[string]*api.Client) // who can do the same
	for name, req := range map[string]api.TokenRequest{
		"anna":  {Role: trust.RoleOperator},
		"hosts": {Role: trust.RoleOperator, Hosts: []string{"host-a", "*-b"}},
		"user":  {Role: trust.RoleOperator, Users: []uint32{1000}},
		"eve":   {Role: trust.RoleViewer},
	} {
		bearers[name] = c.Bearer(issue(t, c, name, req), follower)
	}
	for _, tt := range []struct {
		what string
		may  string // which of them, perhaps by one proof alone
		ask  func(*api.Client) error
	}{
		{"move", "anna hosts user", move("host-b", migrate.Options{})},
		{"move elsewhere", "anna user", move("host-c", migrate.Options{})},
		{"carry files", "anna hosts", move("host-b", migrate.Options{CarryFiles: migrate.CarryMissing})},
		{"check", "anna hosts user", func(c *api.Client) error { return second(c.Check(ctx, api.CheckRequest{PID: 7, From: "host-a"})) }},
		{"check elsewhere", "anna user", func(c *api.Client) error { return second(c.Check(ctx, api.CheckRequest{PID: 7, From: "host-c"})) }},
		{"check all elsewhere", "anna user", func(c *api.Client) error { return second(c.CheckHost(ctx, "host-c", api.HostCheckRequest{})) }},
		{"look elsewhere", "anna user eve", func(c *api.Client) error { return second(c.Host(ctx, "host-c")) }},
		{"list processes", "anna hosts user eve", func(c *api.Client) error { return second(c.Processes(ctx, "host-a")) }},
		{"show", "anna hosts eve", func(c *api.Client) error { return second(c.Migration(ctx, others.ID)) }},
		{"cancel", "anna", func(c *api.Client) error { return second(c.Cancel(ctx, others.ID)) }},
		{"fence", "anna", func(c *api.Client) error { return second(c.Fence(ctx, others.ID, "host-a")) }},
		{"fence elsewhere", "anna", func(c *api.Client) error { return second(c.Fence(ctx, others.ID, "host-c")) }},
		{"add an address", "anna hosts", func(c *api.Client) error {
			return second(c.AddAddress(ctx, api.AddressRequest{Address: "none", Host: "host-a"}))
		}},
		{"checkpoint", "anna hosts", func(c *api.Client) error {
			conn, err := c.Talk(ctx, "host-a")
			if err == nil {
				err = conn.Close()
			}
			return err
		}},
		{"move anywhere", "anna hosts user", move(migrate.AnyHost, migrate.Options{})},
		{"go first", "anna hosts", func(c *api.Client) error {
			return second(c.Move(ctx, api.MoveRequest{PID: 9, From: "host-a", To: "host-b", Priority: 1}))
		}},
		{"label", "anna", func(c *api.Client) error { return c.Label(ctx, "host-a", nil) }},
		{"read policies", "anna hosts user eve", func(c *api.Client) error { return second(c.Policies(ctx)) }},
		{"set a policy", "anna", func(c *api.Client) error { return c.SetPolicy(ctx, migrate.Policy{Name: "p"}) }},
		{"remove a policy", "anna", func(c *api.Client) error { return second(c.RemovePolicy(ctx, "p")) }},
		{"set limits", "anna", func(c *api.Client) error { return c.SetLimits(ctx, migrate.Limits{}) }},
		{"drain", "anna hosts", func(c *api.Client) error { return second(c.Drain(ctx, "host-a", api.DrainRequest{MarkOnly: true})) }},
		{"plan a drain", "anna hosts", func(c *api.Client) error { return second(c.PlanDrain(ctx, "host-a", api.DrainRequest{})) }},
		{"drain to elsewhere", "anna", func(c *api.Client) error {
			return second(c.Drain(ctx, "host-a", api.DrainRequest{MarkOnly: true, To: []string{"host-c"}}))
		}},
		{"undrain", "anna hosts", func(c *api.Client) error { return second(c.Undrain(ctx, "host-a")) }},
		{"list tokens", "anna", func(c *api.Client) error { return second(c.Tokens(ctx)) }},
		{"revoke a token", "anna", func(c *api.Client) error { return second(c.RevokeToken(ctx, "none")) }},
		{"snapshot", "anna/certificate", func(c *api.Client) error { return second(c.Snapshot(ctx)) }},
		{"restore", "anna/certificate", func(c *api.Client) error { return second(c.RestoreSnapshot(ctx, []byte("none"))) }},
		{"remove a server", "anna", func(c *api.Client) error { return second(c.RemoveServer(ctx, "one/two")) }},
	} {
		for _, h := range holders {
			name, _, _ := strings.Cut(h.name, "?")
			for proof, client := range map[string]*api.Client{"certificate": c.Client(h.role, h.name, follower), "token": bearers[name]} {
				if client == nil { // no token is an agent's
					continue
				}
				err := tt.ask(client)
				denied := code(err) == api.CodeForbidden || code(err) == api.CodeNotFound && strings.Contains(err.Error(), others.ID)
				may := strings.Fields(tt.may)
				if denied == (slices.Contains(may, name) || slices.Contains(may, name+"/"+proof)) || code(err) == api.CodeUnauthorized {
					t.Errorf("%s, by the %s of %s: %v", tt.what, proof, name, err)
				}
			}
		}
	}

	if hosts, err := c.Client(trust.RoleAgent, "host-b", follower).Hosts(ctx); err != nil || len(hosts) != 1 || hosts[0].Name != "host-b" {
		t.Errorf("an agent sees %+v, %v", hosts, err)
	}

	// Who is limited to users cannot ask for others, and sees what was asked for so alone.
	user := c.Client(trust.RoleOperator, "user?uid=1000", follower)
	if err := move("host-b", migrate.Options{Users: []uint32{1000, 0}})(user); code(err) != api.CodeForbidden {
		t.Errorf("he asks for root's: %v", err)
	}
	if err := move("host-b", migrate.Options{})(user); err != nil {
		t.Fatal(err)
	}
	list, err := user.Migrations(ctx, api.Filter{})
	if err != nil || len(list) != 7 || slices.ContainsFunc(list, func(r migrate.Report) bool {
		return !strings.HasPrefix(r.By, "user") || fmt.Sprint(r.Options.Users) != "[1000]"
	}) {
		t.Errorf("he sees %+v, %v", list, err)
	}
	if all, err := user.Processes(ctx, ""); err != nil || len(all.Processes) > 0 {
		t.Errorf("he sees %+v, %v", all, err)
	}
}

// TestAudit: requests, also those that were refused, and decisions are written down once, with who has asked.
func TestAudit(t *testing.T) {
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 7)
	request := api.MoveRequest{PID: 7, From: "host-a", To: "host-b"}
	if _, err := c.Client(trust.RoleViewer, "eve").Move(t.Context(), request); code(err) != api.CodeForbidden {
		t.Fatal(err)
	}
	created, err := c.Operator().Move(t.Context(), request)
	if err != nil {
		t.Fatal(err)
	}
	c.Settle(c.Operator(), created.ID, migrate.StateDone)
	if _, err := c.Agent("host-b").Coordinator("one").Decision(t.Context(), &migratev1.DecisionRequest{Host: "host-a"}); err == nil {
		t.Error("an agent speaks for another")
	}
	c.Stop("one")
	c.Boot("one") // which reads the replicated log once more
	c.Leader()
	c.Stop("one")

	path := filepath.Join(c.Config("one").DataDir, "audit.log")
	content, err := os.ReadFile(path)
	if info, _ := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatal(info, err)
	}
	var got []string
	for line := range strings.Lines(string(content)) {
		var l struct {
			Time, Who, What, By, Migration, State, Decision, From, To string
			PID, Status                                               int
		}
		if err := json.Unmarshal([]byte(line), &l); err != nil || l.Time == "" {
			t.Fatalf("%s: %v", line, err)
		}
		if !strings.HasPrefix(l.What, "GET ") {
			got = append(got, strings.Join(strings.Fields(fmt.Sprintln(l.Who+l.By, l.What, l.Status, l.Migration == created.ID, l.PID, l.From, l.To, l.State, l.Decision)), " "))
		}
	}
	slices.Sort(got)
	want := []string{
		"anna 0 true 7 host-a host-b COMMITTED COMMIT",
		"anna 0 true 7 host-a host-b DONE COMMIT",
		"anna 0 true 7 host-a host-b PENDING",
		"anna 0 true 7 host-a host-b PRECOPY",
		"pagurus://agent/host-b /pagurus.migrate.v1.Coordinator/Decision 403 false 0",
		"pagurus://operator/anna POST /v1/migrations 200 true 7 host-a host-b",
		"pagurus://viewer/eve POST /v1/migrations 403 false 0",
	}
	if !slices.Equal(got, want) {
		t.Errorf("it has\n%s", strings.Join(got, "\n"))
	}
}

// A server that is killed when a decision is in the replicated log, and not yet in its audit log, makes up for that.
func TestAuditAfterKill(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	dir := c.Config("one").DataDir
	move := func(pid int) string {
		c.World.AddProcess("host-a", pid)
		created, err := c.Operator().Move(t.Context(), api.MoveRequest{PID: pid, From: "host-a", To: "host-b"})
		must(t, err)
		c.Settle(c.Operator(), created.ID, migrate.StateDone)
		c.Stop("one")
		return created.ID
	}
	written := move(7)
	before := map[string][]byte{"audit.log": nil, "audited": nil}
	for name := range before {
		content, err := os.ReadFile(filepath.Join(dir, name))
		must(t, err)
		before[name] = content
	}
	c.Boot("one")
	c.Leader()
	lost := move(8)
	for name, content := range before {
		must(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	c.Boot("one")
	c.Leader()
	c.Stop("one")

	content, err := os.ReadFile(filepath.Join(dir, "audit.log"))
	must(t, err)
	var decided []string
	for line := range strings.Lines(string(content)) {
		var l struct{ Migration, State string }
		if must(t, json.Unmarshal([]byte(line), &l)); l.State == string(migrate.StateCommitted) {
			decided = append(decided, l.Migration)
		}
	}
	if !slices.Equal(decided, []string{written, lost}) {
		t.Errorf("it has the decisions of %v, not of %s and %s", decided, written, lost)
	}
}

// Who keeps or restores a process is root on its host: the audit log has what he has wanted, and what came of it.
func TestAuditOfCheckpoints(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	for _, order := range []checkpoint.Order{
		{Checkpoint: &checkpoint.Take{PID: 8}}, {Checkpoint: &checkpoint.Take{PID: 7, Stop: true}}, {Restore: &checkpoint.Bring{Unverified: true}},
	} {
		conn, err := c.Operator().Talk(t.Context(), "host-a")
		must(t, err)
		talk := checkpoint.NewTalk(conn)
		must(t, talk.SayJSON(checkpoint.WordOrder, order), talk.Say(checkpoint.WordKept, nil), second(io.Copy(io.Discard, conn)), conn.Close())
	}
	c.Stop("one")
	content, err := os.ReadFile(filepath.Join(c.Config("one").DataDir, "audit.log"))
	must(t, err)
	var got []string
	for line := range strings.Lines(string(content)) {
		var l struct {
			Msg, By, Host, State string
			PID                  int
			Stop, Unverified     bool
		}
		if must(t, json.Unmarshal([]byte(line), &l)); l.Msg != "request" {
			got = append(got, fmt.Sprint(l))
		}
	}
	if want := []string{
		"{checkpoint anna host-a  8 false false}", "{outcome anna host-a REFUSED 8 false false}",
		"{checkpoint anna host-a  7 true false}", "{outcome anna host-a DONE 7 false false}",
		"{restore anna host-a  0 false true}", "{outcome anna host-a  0 false false}",
	}; !slices.Equal(got, want) {
		t.Errorf("it has\n%s", strings.Join(got, "\n"))
	}
}
