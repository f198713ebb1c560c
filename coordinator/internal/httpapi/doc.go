// Package httpapi implements the coordinator's HTTP API: authentication,
// authorization, forwarding to the leader, the routes and their OpenAPI
// document. It keeps no cluster state and opens no listeners.
//
// A request passes through these handlers:
//
//	Bearers (token port only) ─► audited ─► authenticate ─► sameOrigin ─► limited ─► routes
//
// Most routes run on the leader; other coordinators proxy them (leader.go).
// Each resource has one file with a register method, which routes.go calls.
package httpapi
