// Package member forwards to package cluster/member.
//
// Deprecated: import github.com/pagurus-project/pagurus/cluster/member.
package member

import (
	"context"

	"github.com/pagurus-project/pagurus/cluster/member"
)

// Types of package cluster/member.
type (
	Config = member.Config
	Group  = member.Group
	Member = member.Member
	Status = member.Status
	Meta   = member.Meta
)

// Constants of package cluster/member.
const (
	Alive    = member.Alive
	Dead     = member.Dead
	Left     = member.Left
	KeyBytes = member.KeyBytes
)

// Join calls [member.Join].
func Join(ctx context.Context, c Config) (*Group, error) { return member.Join(ctx, c) }
