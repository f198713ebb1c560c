package logline

import (
	"log/slog"
	"net"
	"sync/atomic"
	"time"
)

// Certificate is what a daemon has its credentials call when their files have changed.
func Certificate(logger *slog.Logger) func(expires time.Time, err error) {
	return func(expires time.Time, err error) {
		if err != nil {
			logger.Error("certificate reload failed; keeping the old certificate", "expires", expires, KeyError, err)
			return
		}
		logger.Info("certificates reloaded", "expires", expires)
	}
}

// Refused is what a daemon has told of peers that have not got in. It logs one a second at most: strangers are not to fill a disk.
func Refused(logger *slog.Logger, port string) func(net.Addr, error) {
	var last atomic.Int64
	return func(peer net.Addr, err error) {
		if now := time.Now().Unix(); last.Swap(now) != now {
			logger.Warn("refusing a connection", "port", port, KeyAddress, peer.String(), KeyError, err)
		}
	}
}
