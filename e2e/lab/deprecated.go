// Package lab forwards to package lab.
//
// Deprecated: import github.com/pagurus-project/pagurus/lab.
package lab

import (
	"context"

	"github.com/pagurus-project/pagurus/lab"
)

// Types of package lab.
type (
	Command    = lab.Command
	ExitError  = lab.ExitError
	Process    = lab.Process
	Daemon     = lab.Daemon
	Host       = lab.Host
	Lab        = lab.Lab
	Options    = lab.Options
	Profile    = lab.Profile
	Status     = lab.Status
	HostStatus = lab.HostStatus
)

// Constants of package lab.
const (
	AgentSocket       = lab.AgentSocket
	ProfilePlain      = lab.ProfilePlain
	ProfileProduction = lab.ProfileProduction
	ProfileCloud      = lab.ProfileCloud
)

// Variables of package lab.
var (
	ErrNone = lab.ErrNone
)

// IDs calls [lab.IDs].
func IDs() ([]string, error) { return lab.IDs() }

// Find calls [lab.Find].
func Find(id string) (*Lab, error) { return lab.Find(id) }

// Resolve calls [lab.Resolve].
func Resolve(id string) (string, error) { return lab.Resolve(id) }

// Remove calls [lab.Remove].
func Remove(ctx context.Context, id string) error { return lab.Remove(ctx, id) }

// Main calls [lab.Main].
func Main() { lab.Main() }

// Up calls [lab.Up].
func Up(ctx context.Context, o Options) (*Lab, error) { return lab.Up(ctx, o) }

// Configure calls [lab.Configure].
func Configure(o Options) (dir string, err error) { return lab.Configure(o) }
