// Package serve has what the commands of both daemons share: exit codes, signals and the configuration file.
package serve

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"strings"

	"github.com/BurntSushi/toml"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// Exit codes. Supervisors rely on them.
const (
	ExitDone   = 0
	ExitFailed = 1
	ExitConfig = 2 // wrong usage or configuration, or an unsupported machine
)

// A Failure is an error that another start may not have.
type Failure struct{ Err error }

func (f Failure) Error() string { return f.Err.Error() }
func (f Failure) Unwrap() error { return f.Err }

// Signals returns a context that SIGINT and SIGTERM end. A second signal kills a shutdown that takes too long.
func Signals() context.Context {
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	context.AfterFunc(ctx, stop)
	return ctx
}

// Run executes a daemon's command, and returns the exit code.
func Run(ctx context.Context, command *cobra.Command, args []string, stdout, stderr io.Writer) int {
	command.SilenceUsage, command.SilenceErrors, command.CompletionOptions.HiddenDefaultCmd = true, true, true
	command.SetVersionTemplate(command.Name() + " {{.Version}}\n")
	command.SetArgs(args)
	command.SetOut(stdout)
	command.SetErr(stderr)
	err := command.ExecuteContext(ctx)
	if err == nil {
		return ExitDone
	}
	fmt.Fprintln(stderr, command.Name()+":", err)
	if _, ok := errors.AsType[Failure](err); ok {
		return ExitFailed
	}
	return ExitConfig
}

// Load reads a TOML file over the defaults in settings. An unknown key is an error, since it is probably mistyped.
func Load[S any](path string, settings S) (S, error) {
	meta, err := toml.DecodeFile(path, &settings)
	if err != nil {
		return settings, fmt.Errorf("reading the configuration: %w", err)
	}
	var unknown []string
	for _, key := range meta.Undecoded() {
		unknown = append(unknown, key.String())
	}
	if len(unknown) > 0 {
		return settings, fmt.Errorf("%s: unknown keys: %s", path, strings.Join(unknown, ", "))
	}
	return settings, nil
}
