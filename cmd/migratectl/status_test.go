package main

import (
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/trust"
)

func TestStatusAndRestrictedLists(t *testing.T) {
	c := clustertest.Start(t, 1)
	operator, agent := clusterCLI(t, c, trust.RoleOperator, "admin"), clusterCLI(t, c, trust.RoleAgent, "host-a")
	operator(exitDone, `(?s)Leader: +one\n.*2 alive \(host-a, host-b\).*operator admin\n.*0 in progress\n$`, "status")
	operator(exitDone, `^migratectl \S`, "version")
	for _, list := range filteredLists {
		if list != "events" { // never exits
			agent(exitDone, "limited by permissions: agent host-a sees only its own host", list)
		}
	}
	decode[api.Hosts](t, clusterCLI(t, c, trust.RoleViewer, "v?host=host-b&uid=7")(exitDone, "hosts matching host-b and processes of UID 7", "hosts --json"))
	agent(exitRefused, `failure +permission +"migratectl move" is denied`, "doctor --agent-config /dev/null")

	token := decode[api.IssuedJoinToken](t, operator(exitDone, "pagurus-join_agent_", "join-token --json"))
	operator(exitDone, token.ID+" +agent +admin .* unused", "join-token ls")
	operator(exitDone, "revoked", "join-token revoke "+token.ID[:4])

	operator(exitDone, "host-b", "address add 10.77.0.100/24 --host HOST-B")
	operator(exitRefused, "migratectl address rm 10.77.0.100", "hosts rm host-b")
	operator(exitDone, "10.77.0.100", "address rm 10.77.0.100")
	operator(exitDone, "host-b", "drain host-b --wait")
	operator(exitDone, "Removed host-b", "hosts rm Host-B")
	operator(exitDone, `(?s)1 alive \(host-a\).*Drained: +none`, "status")
}
