package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/cmd/internal/setup"
	"github.com/pagurus-project/pagurus/doctor/examine"
	"github.com/pagurus-project/pagurus/trust"
)

func newJoin(s *settings) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "join ADDRESS",
		Short: "Add this host to a cluster",
		Long: `Enrolls this host at the coordinator at ADDRESS (port 7414 by default), writes its
configuration to /etc/pagurus and starts an agent, and a coordinator if the token allows
it. Run it as root. Private keys are generated here and never leave this host.

"migratectl init" and "migratectl join-token" print a token. Pass it with --token,
--token-file or on standard input; other local users can see a command line.

The command is safe to repeat. On a member, a token for a higher role adds that role.
The exit code is 2 if the token is refused or this host belongs to another cluster.`,
		Example: `  sudo migratectl join 192.0.2.1 --token-file join.token
  ssh root@web-1 migratectl join-token | sudo migratectl join web-1`,
		Args: one("ADDRESS"),
	}
	options := s.setupFlags(cmd, "the route to the coordinator")
	text := cmd.Flags().String("token", "", "join `TOKEN`, or - for standard input")
	file := cmd.Flags().String("token-file", "", "`FILE` containing the join token, or - for standard input")
	cmd.MarkFlagsMutuallyExclusive("token", "token-file")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if _, err := join.ParseToken([]byte(args[0])); err == nil {
			return errors.New("expected a coordinator's address, got a token: migratectl join ADDRESS --token TOKEN")
		}
		o, optionsErr := options()
		address, addressErr := serverAddress(args[0], tokenPort)
		if err := cmp.Or(optionsErr, addressErr); err != nil {
			return err
		}
		content, err := readJoinToken(cmd, *text, *file)
		if err != nil {
			return fmt.Errorf("reading the join token: %w", err)
		}
		token, err := join.ParseToken(content)
		if err != nil {
			return &hintError{err, "pass it with --token, --token-file or on standard input"}
		}
		if commands := examine.DefaultFirewallCommands(token.Role == trust.RoleCoordinator); commands != "" {
			fmt.Fprintf(o.Progress, "This host has a firewall. If the cluster's ports are not open yet, run:\n\n  %s\n\n", commands)
		}
		host, err := setup.Join(cmd.Context(), o, address, token)
		if err != nil {
			return refusedSetup(err)
		}
		return s.output(cmd).write(map[string]any{"host": host, "role": token.Role}, func(w io.Writer) {
			fmt.Fprintf(w, "%s is ready at %s. To migrate a process here, run on a coordinator:\n\n  migratectl move PID --to %[1]s\n", host.Name, host.Address)
			if token.Role == trust.RoleCoordinator {
				fmt.Fprintln(w, "\nUse three coordinators to tolerate a failure: with two, both must be running.")
			}
		})
	}
	return cmd
}

func readJoinToken(cmd *cobra.Command, text, file string) (content []byte, err error) {
	switch {
	case text != "" && text != "-":
		return []byte(text), nil
	case file != "" && file != "-":
		return os.ReadFile(file)
	}
	in := bufio.NewReader(io.LimitReader(os.Stdin, join.MaxBytes))
	read := func() ([]byte, error) { return io.ReadAll(in) }
	if _, err := unix.IoctlGetTermios(unix.Stdin, unix.TCGETS); err == nil {
		fmt.Fprint(cmd.ErrOrStderr(), "Join token: ")
		read = func() ([]byte, error) { return in.ReadBytes('\n') }
	}
	// A read from standard input cannot be cancelled.
	var input []byte
	done := make(chan error, 1)
	go func() {
		var err error
		input, err = read()
		done <- err
	}()
	select {
	case err := <-done:
		return input, err
	case <-cmd.Context().Done():
		return nil, cmd.Context().Err()
	}
}
