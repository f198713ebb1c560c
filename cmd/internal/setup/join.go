package setup

import (
	"context"
	"crypto"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"net/netip"
	"os"
	"slices"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/textfile"
	"github.com/pagurus-project/pagurus/trust"
)

// Join enrolls this host at a coordinator's token port. A member uses the token only to gain a
// role or to replace expired certificates.
func Join(ctx context.Context, o Options, address string, token join.Token) (Host, error) {
	r, err := begin(o)
	if err != nil {
		return Host{}, err
	}
	defer r.lock.Close()
	if ca, err := os.ReadFile(path("ca.pem")); err != nil && !errors.Is(err, os.ErrNotExist) {
		return r.Host, err
	} else if err == nil && !token.Pins(ca) {
		return r.Host, refuse("this host belongs to another cluster than the token, and nothing was changed; %s", resetHint())
	}
	if r.Founder {
		return r.Host, refuse("this host created the cluster; run the join command on another host")
	}
	client, err := join.Dial(ctx, address, token, o.RetryFor)
	if err != nil {
		return r.Host, err
	}
	if err := r.checkRemoved(ctx, client); err != nil {
		return r.Host, err
	}
	if err := r.identify(func() (netip.Addr, error) { return client.Local, nil }); err != nil {
		return r.Host, err
	}
	for _, role := range slices.Backward(missingCertificates(trust.RoleCoordinator)) {
		if exists(certPath(role)) && !slices.Contains(join.Roles(token.Role), role) {
			return r.Host, refuse("%s is expired or damaged, and this token cannot replace it; get one with \"migratectl join-token --role %s\"", certPath(role), role)
		}
	}
	if configured(token.Role) {
		r.say("This host is already a member; the token was not needed.")
	} else if err := r.enroll(ctx, client, token.Role); err != nil {
		return r.Host, err
	}
	return r.Host, r.start(ctx)
}

func (r *run) checkRemoved(ctx context.Context, client *join.Client) error {
	content, _ := textfile.Read(certPath(trust.RoleAgent)) // enrollment replaces a missing certificate
	block, _ := pem.Decode(content)
	if block == nil || block.Type != "CERTIFICATE" {
		return nil
	}
	err := client.CheckRevocation(ctx, pem.EncodeToMemory(block))
	if errors.Is(err, trust.ErrRevoked) {
		return refuse("%s was removed from the cluster and needs new keys; %s", r.Name, resetHint())
	}
	return err
}

// enroll saves the keys before it redeems the token, so that it can repeat the request after a crash.
func (r *run) enroll(ctx context.Context, client *join.Client, granted trust.Role) (err error) {
	if err := r.preflight(ctx, granted); err != nil {
		return err
	}
	keys := map[trust.Role]crypto.Signer{}
	var created []string
	for _, role := range join.Roles(granted) {
		if !exists(keyPath(role)) {
			created = append(created, keyPath(role))
		}
		if keys[role], err = ensureKey(role); err != nil {
			return err
		}
	}
	resp, err := client.Enroll(ctx, r.Name, r.Address, keys)
	if errors.Is(err, join.ErrRefused) {
		for _, file := range created {
			err = errors.Join(err, os.Remove(file))
		}
	}
	if err == nil {
		err = r.saveRecord()
	}
	if err != nil {
		return err
	}
	gossipKey := append(base64.StdEncoding.AppendEncode(nil, resp.GossipKey), '\n')
	if err := errors.Join(create(path("ca.pem"), client.CA, 0o644), create(path("gossip.key"), gossipKey, 0o600)); err != nil {
		return err
	}
	for _, role := range missingCertificates(granted) {
		if err := atomicfile.Write(certPath(role), resp.Certificates[role], 0o644); err != nil {
			return err
		}
	}
	return r.configure(resp.Seeds)
}
