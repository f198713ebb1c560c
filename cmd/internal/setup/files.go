package setup

import (
	"crypto"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/BurntSushi/toml"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/trust"
)

const agentConfig = `# "migrate-agent --help" lists all keys.
host = %q
advertise = %q
join = %s
gossip_key_file = "/etc/pagurus/gossip.key"
renew = ["/etc/pagurus/agent.pem", "/etc/pagurus/operator.pem", "/etc/pagurus/coordinator.pem"]

[tls]
ca = "/etc/pagurus/ca.pem"
cert = "/etc/pagurus/agent.pem"
key = "/etc/pagurus/agent.key"
`

const operatorSection = `
# Lets root on this host administer the cluster.
[operator]
cert = "/etc/pagurus/operator.pem"
key = "/etc/pagurus/operator.key"
`

const coordinatorConfig = `# "migrate-coordinator --help" lists all keys.
name = %q
advertise = %q
%s
data_dir = "` + coordinatorData + `"
gossip_key_file = "/etc/pagurus/gossip.key"
http_socket = "` + coordinatorSocket + `"
token_port = 7414

[tls]
ca = "/etc/pagurus/ca.pem"
cert = "/etc/pagurus/coordinator.pem"
key = "/etc/pagurus/coordinator.key"
`

// create writes a file unless it exists.
func create(file string, content []byte, mode os.FileMode) error {
	if exists(file) {
		return nil
	}
	return atomicfile.Write(file, content, mode)
}

func ensureKey(role trust.Role) (crypto.Signer, error) {
	_, content, err := trust.NewKey()
	if err == nil {
		err = create(keyPath(role), content, 0o600)
	}
	if err != nil {
		return nil, err
	}
	return trust.LoadKey(keyPath(role))
}

// missingCertificates returns the roles whose certificates are absent or expired.
func missingCertificates(granted trust.Role) []trust.Role {
	return slices.DeleteFunc(join.Roles(granted), func(role trust.Role) bool {
		claims, err := trust.LoadClaims(certPath(role))
		return err == nil && time.Now().Before(claims.Expires)
	})
}

// configured reports whether this host has everything that a token of the role would give it.
func configured(granted trust.Role) bool {
	return len(missingCertificates(granted)) == 0 && exists(path("ca.pem")) && exists(path("gossip.key")) &&
		(granted == trust.RoleAgent || !lacksOperator()) &&
		!slices.ContainsFunc(daemonsOf(granted), func(d daemon) bool { return !exists(d.config()) })
}

// lacksOperator reports whether the agent's configuration is valid and has no [operator] section.
func lacksOperator() bool {
	meta, err := toml.DecodeFile(agent.config(), &struct{}{})
	return err == nil && !meta.IsDefined("operator")
}

// configure writes the missing configuration for the certificates that this host has.
func (r *run) configure(seeds []string) error {
	list := func() string { return `["` + strings.Join(seeds, `", "`) + `"]` }
	if exists(certPath(trust.RoleCoordinator)) {
		membership := "join = " + list()
		if r.Founder {
			membership = fmt.Sprintf("expect = 1\nca_key_file = %q", path("ca.key"))
		}
		if err := create(coordinator.config(), fmt.Appendf(nil, coordinatorConfig, r.Name, r.Address, membership), 0o644); err != nil {
			return err
		}
		seeds = append(seeds, netip.AddrPortFrom(r.Address, coordinator.ports[0]).String())
	}
	if err := create(agent.config(), fmt.Appendf(nil, agentConfig, r.Name, r.Address, list()), 0o644); err != nil {
		return err
	}
	if !exists(certPath(trust.RoleOperator)) || !lacksOperator() {
		return nil
	}
	content, err := os.ReadFile(agent.config())
	if err != nil {
		return err
	}
	return atomicfile.Write(agent.config(), append(content, operatorSection...), 0o644)
}
