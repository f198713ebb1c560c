// Package addrset provides set operations on address ranges. It keeps no state.
package addrset
