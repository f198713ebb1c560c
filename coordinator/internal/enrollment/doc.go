// Package enrollment admits hosts with join tokens, renews their certificates and revokes them.
//
//	migratectl join ─ HTTP ─┐
//	                        ├─► any coordinator ─► leader ─► issuer
//	agent ─────────── gRPC ─┘
//
// The leader decides and records the decision in the Raft log. The issuer is the coordinator
// that has the CA key, and only signs. Revocation needs no issuer.
//
// All methods may be called from any goroutine. CreateToken, RevokeToken and Revoke work only on the leader.
package enrollment
