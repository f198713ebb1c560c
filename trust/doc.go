// Package trust decides who is who: every connection between daemons and from
// clients is mutual TLS 1.3, and a certificate carries exactly one [Identity],
// a role with a name, as a URI:
//
//	pagurus://agent/host-a
//	pagurus://coordinator/host-a
//	pagurus://operator/anna
//	pagurus://operator/otto?host=web-1&host=web-2&uid=1000     (a [Scope])
//
// Only a coordinator's port for bearer tokens asks for no certificate (bearer.go).
//
// Names are matched by role and name, never by DNS name or IP address, so a
// host may change its address without a new certificate.
//
// The package makes certificates ([Authority]), loads them ([Load]), again when their
// files change, and builds the TLS configurations of servers and clients. A [Gate] keeps strangers from what listens, by a [Lobby]. It knows no protocol above TLS.
// All functions may be called from any goroutine.
package trust
