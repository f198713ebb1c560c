// Package membertest forwards to package cluster/member/membertest.
//
// Deprecated: import github.com/pagurus-project/pagurus/cluster/member/membertest.
package membertest

import (
	"github.com/pagurus-project/pagurus/cluster/member/membertest"
)

// Types of package cluster/member/membertest.
type (
	Liar = membertest.Liar
)

// State calls [membertest.State].
func State(nodes uint32) []byte { return membertest.State(nodes) }

// Compound calls [membertest.Compound].
func Compound(parts ...[]byte) []byte { return membertest.Compound(parts...) }

// Compressed calls [membertest.Compressed].
func Compressed(m []byte) []byte { return membertest.Compressed(m) }
