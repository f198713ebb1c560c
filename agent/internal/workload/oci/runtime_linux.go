// Package oci is the agent's access to the OCI runtime below the container managers. A [Runtime] hides the runtime's
// private state. [Gates] make the managers start a placeholder, through a wrapper script in place of the runtime.
// Any goroutine may call the package.
package oci

import (
	"cmp"
	"context"
	"encoding/json"
	"path/filepath"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// A Runtime is the only code that knows how an OCI runtime stores its containers.
type Runtime interface {
	// Program is the name of its executable.
	Program() string
	// Check refuses a version that is too old.
	Check(ctx context.Context) error
	// Revoke makes a container that was created from a changed bundle look as if it had the original bundle and
	// capabilities, which exec would otherwise inherit. global are the options before the runtime's subcommand.
	// It fails if the runtime's state has an unknown format.
	Revoke(global []string, id, bundle string, capabilities json.RawMessage) error
}

// Default is runc with its default root.
var Default = Runc{Root: "/run/runc"}

var runtimes = []Runtime{Default, Crun{Root: "/run/crun"}}

// Of returns the runtime with an executable, or with its wrapper. An empty path means runc.
func Of(path string) (Runtime, error) {
	for _, r := range runtimes {
		if r.Program() == filepath.Base(cmp.Or(path, Default.Program())) {
			return r, nil
		}
	}
	return nil, sandbox.Refusef("run the container with runc or crun", "the OCI runtime %s is not supported", path)
}

// Check refuses a runtime that this host lacks. It returns the runtime.
func Check(ctx context.Context, name string) (Runtime, error) {
	r, err := Of(name)
	if err != nil {
		return nil, err
	}
	return r, r.Check(ctx)
}

func checkVersion(ctx context.Context, r Runtime, major, minor int) error {
	version, err := command.Output(ctx, r.Program(), "--version")
	if err != nil {
		return err
	}
	return command.CheckVersion(r.Program(), version, major, minor)
}
