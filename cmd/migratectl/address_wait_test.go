package main

import (
	"encoding/json"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/cmd/internal/localagent"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestReasonForMissingAddress(t *testing.T) {
	prefix := netip.MustParsePrefix("192.0.2.100/24")
	for name, c := range map[string]struct {
		state localagent.State
		list  []migrate.Address // nil: there is no leader
		want  string
		final bool
	}{
		"starting":     {localagent.Starting, nil, "agent is starting", false},
		"no leader":    {localagent.Ready, nil, "no coordinator has confirmed", false},
		"this host":    {localagent.Ready, []migrate.Address{{Prefix: prefix, Host: "host-a"}}, "has not configured it yet", false},
		"another host": {localagent.Ready, []migrate.Address{{Prefix: prefix, Host: "host-b"}}, "belongs to host-b", true},
		"removed":      {localagent.Ready, []migrate.Address{{Prefix: prefix, Host: "host-a", Leaving: true}}, "not a service address", true},
	} {
		t.Run(name, func(t *testing.T) {
			w := addressWaiter{address: prefix.Addr(), socket: filepath.Join(t.TempDir(), "s")}
			l, err := net.Listen("unix", w.socket)
			if err != nil {
				t.Fatal(err)
			}
			server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if c.list == nil {
					w.WriteHeader(http.StatusServiceUnavailable)
				}
				_ = json.NewEncoder(w).Encode(api.Addresses{Addresses: c.list})
			})}
			defer server.Close()
			go func() { _ = server.Serve(l) }()
			agent, err := localagent.Publish(w.socket, "host-a")
			if err != nil {
				t.Fatal(err)
			}
			defer agent.Close()
			if err := agent.Set(c.state, ""); err != nil {
				t.Fatal(err)
			}
			reason, err := w.reason(t.Context())
			if err != nil {
				reason = err.Error()
			}
			if (err != nil) != c.final || !strings.Contains(reason, c.want) {
				t.Errorf("got %q (final: %v), want %q (final: %v)", reason, err != nil, c.want, c.final)
			}
		})
	}
}

func TestPresentAddressNeedsNoAgent(t *testing.T) {
	w := addressWaiter{address: netip.MustParseAddr("127.0.0.1"), socket: filepath.Join(t.TempDir(), "none")}
	if err := w.wait(t.Context(), 0); err != nil {
		t.Error(err)
	}
}
