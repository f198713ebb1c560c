package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

func newJoinToken(s *settings) *cobra.Command {
	var req api.JoinTokenRequest
	cmd := &cobra.Command{
		Use:   "join-token",
		Short: "Print a command that adds one host to the cluster",
		Long: `Creates a single-use token and prints the join command for it. The role determines
what the new host gets:

  agent        sends and receives processes; migratectl there is read-only
  operator     an agent whose root user can also administer the cluster
  coordinator  an operator that also runs a coordinator

An operator or coordinator has the equivalent of root on every host.`,
		Example: "  migratectl join-token\n  migratectl join-token --role coordinator --ttl 1h",
		Args:    cobra.NoArgs,
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
			if req.Lifetime <= 0 || req.Lifetime > api.MaxJoinTokenLifetime {
				return errors.New("--ttl must be greater than 0 and at most 24h")
			}
			token, err := client.CreateJoinToken(cmd.Context(), req)
			if err != nil {
				return refusedFor(err, api.CodeInvalid, api.CodeNoIssuer)
			}
			return s.output(cmd).write(token, func(w io.Writer) {
				fmt.Fprintln(cmd.ErrOrStderr(), joinInstruction(token))
				fmt.Fprintln(w, joinCommand(token))
			})
		}),
	}
	cmd.Flags().StringVar((*string)(&req.Role), "role", string(trust.RoleAgent), "`ROLE` of the new host: agent, operator or coordinator")
	cmd.Flags().DurationVar(&req.Lifetime, "ttl", api.DefaultJoinTokenLifetime, "validity period, at most 24h")
	cmd.AddCommand(&cobra.Command{
		Use: "ls", Short: "List join tokens, without their secrets", Args: cobra.NoArgs, RunE: s.asking(s.listJoinTokens),
	}, &cobra.Command{
		Use: "revoke TOKEN-ID", Short: "Revoke a join token", Args: one("TOKEN-ID"), RunE: s.asking(s.revokeJoinToken),
	})
	return cmd
}

func joinInstruction(t api.IssuedJoinToken) string {
	return fmt.Sprintf("To add one host, run this on it as root before %s:", t.Expires.Local().Format(time.DateTime+" MST"))
}

func joinCommand(t api.IssuedJoinToken) string {
	address := t.Address
	if host, port, _ := net.SplitHostPort(address); port == tokenPort {
		address = host
	}
	return fmt.Sprintf("migratectl join %s --token %s", address, t.Secret)
}

func (s *settings) listJoinTokens(cmd *cobra.Command, client *api.Client, _ []string) error {
	all, err := client.JoinTokens(cmd.Context())
	if err != nil {
		return refused(err)
	}
	return s.output(cmd).write(all, func(w io.Writer) {
		var rows [][]string
		for _, t := range all.Tokens {
			state := "unused"
			if t.UsedBy != "" {
				state = "used by " + t.UsedBy
			} else if time.Now().After(t.Expires) {
				state = "expired"
			}
			rows = append(rows, []string{t.ID, string(t.Role), t.By, t.Expires.Local().Format(time.DateTime), state})
		}
		table(w, []string{"ID", "ROLE", "BY", "EXPIRES", "STATE"}, rows)
	})
}

func (s *settings) revokeJoinToken(cmd *cobra.Command, client *api.Client, args []string) error {
	all, err := client.JoinTokens(cmd.Context())
	if err != nil {
		return refused(err)
	}
	matches := slices.DeleteFunc(all.Tokens, func(t api.JoinToken) bool { return args[0] == "" || !strings.HasPrefix(t.ID, strings.ToLower(args[0])) })
	if len(matches) != 1 {
		return &exitError{exitRefused, fmt.Errorf("%.16q matches %s; use an ID from \"migratectl join-token ls\"", args[0], plural(len(matches), "join token"))}
	}
	t, err := client.RevokeJoinToken(cmd.Context(), matches[0].ID)
	if err != nil {
		return refusedFor(err, api.CodeNotFound)
	}
	return s.output(cmd).write(t, func(w io.Writer) {
		fmt.Fprintf(w, "Join token %s is revoked.\n", t.ID)
		if t.UsedBy != "" {
			fmt.Fprintf(w, "%s has already joined with it; to undo that, run \"migratectl hosts rm %[1]s\".\n", t.UsedBy)
		}
	})
}
