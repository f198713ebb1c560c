package join

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// The paths of the protocol.
const (
	PathCA     = "/join/v1/ca"     // GET: the CA certificate in DER
	PathEnroll = "/join/v1/enroll" // POST a Request: a Response
	PathVerify = "/join/v1/verify" // POST a PEM certificate: status 410 if it is revoked
)

// MaxBytes bounds requests and responses.
const MaxBytes = 16 << 10

// CertificateLifetime is the validity period of an enrolled host's certificates.
const CertificateLifetime = 365 * 24 * time.Hour

// A Request asks to enroll a host.
type Request struct {
	Token   string     `json:"token"`
	Name    string     `json:"name"`
	Address netip.Addr `json:"address"`
	// CSRs are in DER. They only prove possession of the keys; their other fields are ignored.
	CSRs map[trust.Role][]byte `json:"csrs"`
}

// A Response has what an enrolled host's daemons need.
type Response struct {
	Certificates map[trust.Role][]byte `json:"certificates"`
	GossipKey    []byte                `json:"gossip_key"`
	Seeds        []string              `json:"seeds"`
}

// Roles returns the certificates that a host gets when it joins in a role.
func Roles(role trust.Role) []trust.Role {
	all := []trust.Role{trust.RoleAgent, trust.RoleOperator, trust.RoleCoordinator}
	return all[:slices.Index(all, role)+1]
}

// CheckHost validates a new host's name and advertised address.
func CheckHost(name string, address netip.Addr) error {
	if err := (trust.Identity{Role: trust.RoleAgent, Name: name}).Validate(); err != nil {
		return fmt.Errorf("%w; choose another with --name", err)
	}
	if strings.EqualFold(name, migrate.AnyHost) {
		return fmt.Errorf("the host name %s is reserved for automatic placement; choose another with --name", name)
	}
	if !address.IsGlobalUnicast() && !address.IsLoopback() || address.Zone() != "" {
		return fmt.Errorf("other hosts cannot connect to %s; choose an address of this host with --advertise", address)
	}
	return nil
}
