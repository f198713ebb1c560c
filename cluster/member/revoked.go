package member

import (
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// DropRevoked forgets the members whose certificates have been revoked since they were verified.
func (g *Group) DropRevoked() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for node := range g.members {
		if g.revokedLocked(node) {
			delete(g.members, node)
			g.changeLocked()
		}
	}
}

func (g *Group) revokedLocked(node string) bool {
	cert := g.certificates[node]
	return cert != nil && g.config.Credentials.CheckRevocation(cert) != nil
}

// noteCertificate records the certificate with which a member has answered.
func (g *Group) noteCertificate(m Member, p *peer.Peer) {
	if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.certificates[m.node()] = info.State.PeerCertificates[0]
	}
}
