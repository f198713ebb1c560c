package raftlogv1

import (
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/proto/internal/options"
)

// NewOptions converts options for the log.
func NewOptions(o migrate.Options) *Options { return options.Encode(o, new(Options)) }

// Decode converts the options back, without validating them. x may be nil.
func (x *Options) Decode() (migrate.Options, error) { return options.Decode(x) }
