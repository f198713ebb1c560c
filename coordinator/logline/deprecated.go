// Package logline forwards to package cluster/logline.
//
// Deprecated: import github.com/pagurus-project/pagurus/cluster/logline.
package logline

import (
	"log/slog"
	"net"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
)

// Types of package cluster/logline.
type (
	Writer = logline.Writer
)

// Constants of package cluster/logline.
const (
	KeyMigration = logline.KeyMigration
	KeyEpoch     = logline.KeyEpoch
	KeyHost      = logline.KeyHost
	KeySide      = logline.KeySide
	KeyState     = logline.KeyState
	KeyReason    = logline.KeyReason
	KeyOrder     = logline.KeyOrder
	KeyOutcome   = logline.KeyOutcome
	KeyServer    = logline.KeyServer
	KeyAddress   = logline.KeyAddress
	KeyError     = logline.KeyError
)

// Certificate calls [logline.Certificate].
func Certificate(logger *slog.Logger) func(expires time.Time, err error) {
	return logline.Certificate(logger)
}

// Refused calls [logline.Refused].
func Refused(logger *slog.Logger, port string) func(net.Addr, error) {
	return logline.Refused(logger, port)
}

// NewWriter calls [logline.NewWriter].
func NewWriter(l *slog.Logger) *Writer { return logline.NewWriter(l) }

// Sparing calls [logline.Sparing].
func Sparing(l *slog.Logger) *slog.Logger { return logline.Sparing(l) }
