package migratev1

import (
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/proto/internal/options"
)

// NewOptions converts options for an agent.
func NewOptions(o migrate.Options) *Options {
	if !o.Mode.Lazy() { // older agents refuse options that they do not know, even at their defaults
		o.Mode = ""
	}
	if !o.AutoConverge {
		o.MaxThrottle = 0
	}
	return options.Encode(o, new(Options))
}

// Decode converts the options back, without validating them. x may be nil.
func (x *Options) Decode() (migrate.Options, error) { return options.Decode(x) }
