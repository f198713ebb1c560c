package lab

import (
	"net/netip"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

// httpPort is that of a coordinator's API.
const httpPort = 7413

// Client asks the lab's nth coordinator, counted round and round, by TLS and as an operator. dial has to connect from within the lab's network.
func (l *Lab) Client(n int, dial api.Dialer) (*api.Client, error) {
	credentials, err := trust.Load(trust.Files{CA: l.plan.file("ca.pem"), Cert: l.plan.file("operator.pem"), Key: l.plan.file("operator.key")})
	if err != nil {
		return nil, err
	}
	var servers []string
	for _, h := range l.plan.Hosts {
		if h.Coordinator {
			servers = append(servers, netip.AddrPortFrom(h.Address.Addr(), httpPort).String())
		}
	}
	return api.NewClient(api.Config{
		Servers: servers[n%len(servers):][:1], TLS: credentials.Client(trust.AllowRoles(trust.RoleCoordinator)), Dial: dial,
	})
}
