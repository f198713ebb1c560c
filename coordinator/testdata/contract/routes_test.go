package contract

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"contract/client"
)

// A session asks a cluster of one coordinator. host-a has the processes 2 to 5, host-b has none, and host-c is lost when it is to run one.
type session struct {
	*testing.T
	*client.ClientWithResponses
	judge *judge
	ctx   context.Context
}

// ok is the answer to a request that has to succeed.
func ok[R interface {
	StatusCode() int
	GetBody() []byte
}](r R, err error) R {
	if err != nil {
		panic(err)
	}
	if r.StatusCode() != http.StatusOK {
		panic(fmt.Sprintf("%T: %d %s", r, r.StatusCode(), r.GetBody()))
	}
	return r
}

func (s session) want(holds bool, got any) {
	s.Helper()
	if !holds {
		s.Errorf("got %+v", got)
	}
}

func TestRoutes(t *testing.T) {
	j := newJudge(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*patience)
	defer cancel()
	connect := func(base string, transport http.RoundTripper, options ...client.ClientOption) session {
		c, err := client.NewClientWithResponses(base, append(options, client.WithHTTPClient(judged{j, transport}))...)
		check(t, err)
		return session{t, c, j, ctx}
	}
	ca, err := os.ReadFile(os.Getenv("CONTRACT_CA"))
	check(t, err)
	certificate, err := tls.LoadX509KeyPair(os.Getenv("CONTRACT_CERT"), os.Getenv("CONTRACT_KEY"))
	check(t, err)
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(ca)
	showing := func(certificates ...tls.Certificate) http.RoundTripper {
		return &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authorities, ServerName: "coordinator.pagurus.internal", Certificates: certificates}}
	}

	// Both security schemes: a certificate issues the token that does all that a token may.
	certified, tokenPort := connect("https://"+os.Getenv("CONTRACT_SERVER"), showing(certificate)), "https://"+os.Getenv("CONTRACT_TOKEN_SERVER")
	issued := ok(certified.IssueTokenWithResponse(ctx, "contract", client.TokenRequest{Role: "operator"})).JSON200
	s := connect(tokenPort, showing(), client.WithRequestEditorFn(func(_ context.Context, req *http.Request) error {
		req.Header.Set("Authorization", "Bearer "+issued.Secret)
		return nil
	}))
	s.hosts()
	s.addresses()
	s.pods()
	s.migrations()
	s.policies()
	s.drains()
	s.hooks()
	s.balancing()
	s.talk()
	s.fence()
	s.events()
	s.server()
	certified.snapshots()
	certified.enrollment()
	tokens := *ok(s.TokensWithResponse(ctx)).JSON200.Tokens
	s.want(len(tokens) == 1 && tokens[0].Expires.Equal(issued.Expires), tokens)
	ok(certified.RevokeTokenWithResponse(ctx, "contract", nil))

	// Only a cluster of several can do without a server.
	connect("http://three", &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", os.Getenv("CONTRACT_SOCKET_OF_THREE"))
	}}).servers()

	j.refusals(tokenPort, showing())
	j.allCovered()
}

func (s session) hosts() {
	labels := ok(s.LabelWithResponse(s.ctx, "host-b", client.Labels{Labels: map[string]string{"disk": "ssd"}})).JSON200
	s.want(labels.Labels["disk"] == "ssd", labels)
	hosts := *ok(s.HostsWithResponse(s.ctx)).JSON200.Hosts
	s.want(len(hosts) == 3 && (*hosts[1].Labels)["disk"] == "ssd", hosts)
	host := ok(s.HostWithResponse(s.ctx, "host-a")).JSON200
	s.want(host.Capabilities.DirtyTracker == "soft-dirty", host)
	processes := *ok(s.ProcessesWithResponse(s.ctx, &client.ProcessesParams{Host: new("host-a")})).JSON200.Processes
	s.want(len(processes) == 4 && processes[0].Pid == 2, processes)
	checked := ok(s.CheckHostWithResponse(s.ctx, "host-a", client.HostCheckRequest{Limit: new(int64(3))})).JSON200
	s.want(len(*checked.Processes) == 3 && *checked.Next == 4, checked)
	one := ok(s.CheckWithResponse(s.ctx, client.CheckRequest{Pid: 2, From: new("host-a"), To: new("any"), Require: &labels.Labels})).JSON200
	s.want(len(*one.Placement) == 2, one)
}

func (s session) addresses() {
	added := ok(s.AddAddressWithResponse(s.ctx, client.AddressRequest{Address: "10.0.0.100/24", Host: "host-a"})).JSON200
	all := *ok(s.AddressesWithResponse(s.ctx)).JSON200.Addresses
	s.want(added.Host == "host-a" && len(all) == 1, all)
	ok(s.RemoveAddressWithResponse(s.ctx, "10.0.0.100", nil))
}

func (s session) move(pid int64, to string, options *client.Options) *client.Report {
	key := &client.MoveParams{IdempotencyKey: new(fmt.Sprint(pid, to, options != nil))}
	return ok(s.MoveWithResponse(s.ctx, key, client.MoveRequest{Pid: pid, From: new("host-a"), To: to, Options: options})).JSON200
}

// settles watches a migration to its end.
func (s session) settles(id, state string) {
	s.Helper()
	resp, err := s.Watch(s.ctx, id)
	check(s.T, err)
	var last client.Report
	for last = range stream[client.Report](s.judge, "Report", resp) {
	}
	s.want(last.Settled && last.State == state, last)
}

func (s session) migrations() {
	rehearsal := s.move(2, "host-b", &client.Options{Rehearse: new(true)})
	s.settles(rehearsal.Id, "REHEARSED")
	moved := s.move(2, "host-b", nil)
	s.settles(moved.Id, "DONE")
	s.want(s.move(2, "host-b", nil).Id == moved.Id, "another migration for the same key")
	s.settles(s.move(99, "host-b", nil).Id, "REFUSED")
	shown := ok(s.MigrationWithResponse(s.ctx, moved.Id)).JSON200
	s.want(shown.DowntimeMs > 0, shown)
	page := ok(s.MigrationsWithResponse(s.ctx, &client.MigrationsParams{Pid: new(int64(2)), Limit: new(int64(1))})).JSON200
	s.want(len(*page.Migrations) == 1 && *page.Next == rehearsal.Id, page)
	late, err := s.CancelWithResponse(s.ctx, moved.Id)
	check(s.T, err)
	s.want(late.ApplicationproblemJSONDefault.Code == "too-late", late)
}

func (s session) policies() {
	now := time.Now().UTC()
	later := now.Add(2*time.Hour).Format("15:04") + "-" + now.Add(3*time.Hour).Format("15:04")
	ok(s.SetPolicyWithResponse(s.ctx, "later", client.Policy{Hours: &later, Match: &client.Match{Command: new("work")}}))
	all := *ok(s.PoliciesWithResponse(s.ctx)).JSON200.Policies
	s.want(len(all) == 1 && *all[0].Name == "later", all)
	waiting := s.move(3, "host-b", nil)
	ok(s.CancelWithResponse(s.ctx, waiting.Id))
	s.settles(waiting.Id, "ABORTED")
	ok(s.RemovePolicyWithResponse(s.ctx, "later", nil))

	ok(s.SetLimitsWithResponse(s.ctx, client.Limits{Cluster: new(int64(9))}))
	limits := ok(s.LimitsWithResponse(s.ctx)).JSON200
	s.want(*limits.Cluster == 9, limits)
}

func (s session) drains() {
	planned := *ok(s.PlanDrainWithResponse(s.ctx, "host-b", client.DrainRequest{})).JSON200.Trees
	s.want(len(planned) == 1, planned)
	ok(s.BeginDrainWithResponse(s.ctx, "host-b", client.DrainRequest{To: &[]string{"host-a"}}))
	eventually(s.T, "the drain ends", func() bool { return ok(s.DrainWithResponse(s.ctx, "host-b")).JSON200.State == "done" })
	all := *ok(s.DrainsWithResponse(s.ctx)).JSON200.Drains
	s.want(len(all) == 1 && len(*all[0].Trees) == 1, all)
	ok(s.UndrainWithResponse(s.ctx, "host-b", nil))
}

func (s session) hooks() {
	calls := make(chan []byte, 100)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		call, _ := io.ReadAll(r.Body)
		calls <- call
	}))
	defer receiver.Close()
	secret := "whsec_" + base64.StdEncoding.EncodeToString(make([]byte, 32))
	hook := client.Hook{Url: &receiver.URL, Secret: &secret, Points: &[]client.HookPoints{"pre-move", "pre-freeze"}, TimeoutNs: new(int64(2 * time.Minute))}
	ok(s.SetHookWithResponse(s.ctx, "tell", hook))
	all := *ok(s.HooksWithResponse(s.ctx)).JSON200.Hooks
	s.want(len(all) == 1 && all[0].Secret == nil, all)
	id := s.move(5, "host-b", nil).Id
	s.settles(id, "DONE")
	s.want(len(calls) >= 2, len(calls))
	for len(calls) > 0 {
		decode[client.HookCall](s.judge, "HookCall", <-calls)
	}
	logs := *ok(s.DeliveriesWithResponse(s.ctx, &client.DeliveriesParams{Migration: &id})).JSON200.Migrations
	s.want(len(logs) == 1 && len(*logs[0].Deliveries) == 2, logs)
	ok(s.RemoveHookWithResponse(s.ctx, "tell", nil))
}

func (s session) balancing() {
	ok(s.SetBalancingWithResponse(s.ctx, client.Balancing{IntervalNs: new(int64(200 * time.Millisecond))}))
	set := ok(s.BalancingWithResponse(s.ctx)).JSON200
	s.want(set.On == nil && *set.Budget == 20, set)
	proposals := ok(s.ProposalsWithResponse(s.ctx)).JSON200
	s.want(proposals.BudgetLeft == 20, proposals)
	// A host that is slow to answer is left out of a measurement.
	eventually(s.T, "all are measured", func() bool { return len(*ok(s.LoadWithResponse(s.ctx, nil)).JSON200.Hosts) == 3 })
	eventually(s.T, "host-a is", func() bool {
		host, err := s.HostLoadWithResponse(s.ctx, "host-a")
		check(s.T, err)
		return host.JSON200 != nil && len(*host.JSON200.Processes) > 0
	})
	resp, err := s.LoadEvents(s.ctx)
	check(s.T, err)
	for load := range stream[client.Load](s.judge, "Load", resp) {
		s.want(load.At.After(load.Since), load)
		return
	}
	s.Error("no load was told")
}

func (s session) talk() {
	resp, err := s.Talk(s.ctx, &client.TalkParams{Host: new("host-a"), Upgrade: new("pagurus-checkpoint")}, func(_ context.Context, req *http.Request) error {
		req.Header.Set("Connection", "Upgrade")
		return nil
	})
	check(s.T, err)
	defer resp.Body.Close()
	s.want(resp.StatusCode == http.StatusSwitchingProtocols, resp)
}

func (s session) fence() {
	id := s.move(4, "host-c", nil).Id
	eventually(s.T, "it awaits host-c", func() bool { return ok(s.MigrationWithResponse(s.ctx, id)).JSON200.State == "COMMITTED" })
	ok(s.FenceWithResponse(s.ctx, id, client.FenceRequest{Host: "host-c"}))
	s.settles(id, "REVERTED")
}

// events reads what all that has made, up to one of each kind that the document has.
func (s session) events() {
	missing := make(map[client.EventKind]bool)
	for _, kind := range s.judge.document.Components.Schemas["Event"].Value.Properties["kind"].Value.Enum {
		missing[client.EventKind(kind.(string))] = true
	}
	delete(missing, "alive") // which comes after ten seconds without another
	ctx, cancel := context.WithTimeout(s.ctx, patience)
	defer cancel()
	defer func() { s.want(len(missing) == 0, fmt.Sprint("no events of the kinds ", missing)) }()
	resp, err := s.Events(ctx, &client.EventsParams{LastEventID: new("0")})
	check(s.T, err)
	for e := range stream[client.Event](s.judge, "Event", resp) {
		if delete(missing, e.Kind); len(missing) == 0 {
			return
		}
	}
}

func (s session) server() {
	status := ok(s.StatusWithResponse(s.ctx)).JSON200
	s.want(status.Leads, status)
	identity := ok(s.IdentityWithResponse(s.ctx)).JSON200
	s.want(identity.Role == "operator", identity)
	metrics := string(ok(s.MetricsWithResponse(s.ctx)).Body)
	s.want(strings.Contains(metrics, "pagurus_raft_leader 1"), metrics)
}

func (s session) snapshots() {
	snapshot := ok(s.SnapshotWithResponse(s.ctx)).JSON200
	eventually(s.T, "nothing is under way", func() bool {
		restored, err := s.RestoreSnapshotWithResponse(s.ctx, *snapshot)
		check(s.T, err)
		return restored.JSON200 != nil && restored.JSON200.Migrations > 0
	})
}

func (s session) servers() {
	all := ok(s.ServersWithResponse(s.ctx)).JSON200
	s.want(len(*all.Servers) == 3, all)
	eventually(s.T, "the other two are known to be alive", func() bool {
		removed, err := s.RemoveServerWithResponse(s.ctx, "three", nil)
		check(s.T, err)
		return removed.JSON200 != nil
	})
}

func (s session) enrollment() {
	token := ok(s.CreateJoinTokenWithResponse(s.ctx, client.JoinTokenRequest{})).JSON200
	all := *ok(s.JoinTokensWithResponse(s.ctx)).JSON200.Tokens
	s.want(len(all) == 1 && all[0].Id == token.Id, all)
	ok(s.RevokeJoinTokenWithResponse(s.ctx, token.Id, nil))
	ok(s.RemoveHostWithResponse(s.ctx, "host-c", &client.RemoveHostParams{Force: new(true)}))
	paths := ok(s.PathsWithResponse(s.ctx, "host-a")).JSON200
	s.want(paths.Peers == 1 && len(*paths.Paths) == 2, paths)
}

func (s session) pods() {
	hosts := *ok(s.PodHostsWithResponse(s.ctx)).JSON200.Hosts
	s.want(len(hosts) == 3 && hosts[0].Name == "host-a" && hosts[0].Problem == nil, hosts)
	found := ok(s.StepPodWithResponse(s.ctx, "survey", client.PodTransfer{From: "host-a", FromPod: "1234"})).JSON200
	s.want(found.Relayed == nil && found.Stranded == nil, found)
	aliases := []client.PodAlias{{Address: "10.244.1.2", Target: "10.244.2.2", Host: "host-a", Range: new("10.244.1.0/24")}}
	result := ok(s.SetPodAliasesWithResponse(s.ctx, client.PodAliases{Aliases: &aliases})).JSON200
	s.want(result.Lost == nil && result.Failed == nil, result)
}
