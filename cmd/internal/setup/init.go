package setup

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/trust"
)

const caLifetime = 10 * join.CertificateLifetime

// Init creates a cluster on this host, or completes and starts the one that it created earlier.
func Init(ctx context.Context, o Options) (Host, error) {
	r, err := begin(o)
	if err != nil {
		return Host{}, err
	}
	defer r.lock.Close()
	if r.repeated && !r.Founder {
		return r.Host, refuse("this host has already joined a cluster as %s; %s", r.Name, resetHint())
	}
	r.Founder = true
	if err := r.identify(defaultAddress); err != nil {
		return r.Host, err
	}
	if err := r.preflight(ctx, trust.RoleCoordinator); err != nil {
		return r.Host, err
	}
	if err := r.saveRecord(); err != nil {
		return r.Host, err
	}
	if exists(certPath(trust.RoleAgent)) || exists(coordinator.config()) {
		r.say("This host already has a cluster; keeping its keys and configuration.")
	} else if err := r.createAuthority(); err != nil {
		return r.Host, err
	}
	for _, role := range missingCertificates(trust.RoleCoordinator) {
		if err := r.issue(role); err != nil {
			return r.Host, err
		}
	}
	if err := r.configure(nil); err != nil {
		return r.Host, err
	}
	return r.Host, r.start(ctx)
}

// createAuthority writes ca.pem last: a key without it has not signed anything.
func (r *run) createAuthority() error {
	if err := create(path("gossip.key"), trust.NewGossipKey(), 0o600); err != nil || exists(path("ca.pem")) {
		return err
	}
	authority, err := trust.NewAuthority("cluster", caLifetime)
	if err != nil {
		return err
	}
	key, err := authority.KeyPEM()
	if err == nil {
		err = atomicfile.Write(path("ca.key"), key, 0o600)
	}
	if err != nil {
		return err
	}
	r.say("Created a certificate authority. Back up %s and keep it secret.", path("ca.key"))
	return create(path("ca.pem"), authority.CertificatePEM(), 0o644)
}

func (r *run) issue(role trust.Role) error {
	authority, err := trust.LoadAuthority(path("ca.pem"), path("ca.key"))
	if err != nil {
		return fmt.Errorf("issuing %s: %w; restore the CA from a backup", certPath(role), err)
	}
	key, err := ensureKey(role)
	if err != nil {
		return err
	}
	now := time.Now()
	claims := trust.Claims{Identity: trust.Identity{Role: role, Name: r.Name}, Key: key.Public(), Issued: now, Expires: now.Add(join.CertificateLifetime), Enrolled: true}
	if role == trust.RoleCoordinator {
		claims.Addresses = []netip.Addr{r.Address}
	}
	cert, err := authority.Sign(claims)
	if err != nil {
		return err
	}
	return atomicfile.Write(certPath(role), cert, 0o644)
}
