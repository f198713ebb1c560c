// Package control forwards to package lab/control.
//
// Deprecated: import github.com/pagurus-project/pagurus/lab/control.
package control

import (
	"net"

	"github.com/pagurus-project/pagurus/lab/control"
)

// Types of package lab/control.
type (
	Conn    = control.Conn
	Request = control.Request
	Exec    = control.Exec
	Kill    = control.Kill
	Daemon  = control.Daemon
	Reply   = control.Reply
	Exit    = control.Exit
	Error   = control.Error
	Signal  = control.Signal
)

// Constants of package lab/control.
const (
	DaemonRun           = control.DaemonRun
	DaemonStart         = control.DaemonStart
	DaemonStop          = control.DaemonStop
	DaemonPID           = control.DaemonPID
	StatusNotExecutable = control.StatusNotExecutable
	StatusNotFound      = control.StatusNotFound
)

// NewConn calls [control.NewConn].
func NewConn(unix *net.UnixConn) *Conn { return control.NewConn(unix) }

// Dial calls [control.Dial].
func Dial(path string) (*Conn, error) { return control.Dial(path) }

// Errorf calls [control.Errorf].
func Errorf(format string, args ...any) *Error { return control.Errorf(format, args...) }
