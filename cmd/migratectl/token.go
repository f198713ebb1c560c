package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

// token is the caller's secret, if he has one. No flag takes it: every user can read a command line.
func (s *settings) token() (string, error) {
	if path := cmp.Or(s.tokenFile, os.Getenv("MIGRATE_TOKEN_FILE")); path != "" {
		return trust.LoadToken(path)
	}
	return strings.TrimSpace(strings.TrimPrefix(os.Getenv("MIGRATE_TOKEN"), "\ufeff")), nil
}

func newToken(s *settings) *cobra.Command {
	list := s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
		all, err := client.Tokens(cmd.Context())
		if err != nil {
			return refused(err)
		}
		return s.output(cmd).write(api.Tokens{Tokens: all}, func(w io.Writer) { listTokens(w, all...) })
	})
	token := &cobra.Command{
		Use:   "token",
		Short: "Issue, list and revoke bearer tokens",
		Long: `A token has the same permissions as a certificate with the same role and scope, except
that it cannot issue tokens. Unlike a certificate, it can be revoked. Coordinators accept
tokens only on a separate port, which must be configured (token_port = 7414):

  (umask 077; migratectl token issue viewer dashboard > dashboard.token)
  migratectl --server host-a:7414 --ca ca.pem --token-file dashboard.token hosts`,
		Args: cobra.NoArgs,
		RunE: list,
	}
	token.AddCommand(newTokenIssue(s), &cobra.Command{Use: "ls", Short: "List the tokens, without their secrets", Args: cobra.NoArgs, RunE: list}, &cobra.Command{
		Use:   "revoke NAME",
		Short: "Revoke a token",
		Args:  one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			t, err := client.RevokeToken(cmd.Context(), args[0])
			if err != nil {
				return refusedFor(err, api.CodeNotFound)
			}
			return s.output(cmd).write(t, func(w io.Writer) { fmt.Fprintf(w, "Token %s is revoked.\n", t.Name) })
		}),
	})
	return token
}

func newTokenIssue(s *settings) *cobra.Command {
	var req api.TokenRequest
	cmd := &cobra.Command{
		Use:   "issue ROLE NAME",
		Short: "Issue or replace an operator or viewer token",
		Long: `Issues a token and prints its secret. The secret is shown only once: the coordinators
store only its hash. An existing token with the same name is revoked.`,
		Example: `  migratectl token issue viewer prometheus --days 365
  migratectl token issue operator deploy --host 'web-*' --uid 1000`,
		Args: cobra.ExactArgs(2),
	}
	days := lifetimeOf(cmd, uint16(api.DefaultTokenLifetime/day))
	cmd.Flags().StringSliceVar(&req.Hosts, "host", nil, "restrict access to this `HOST`; * is a wildcard (repeatable)")
	cmd.Flags().Var((*userList)(&req.Users), "uid", "restrict access to processes of this `UID` or local user name (repeatable)")
	cmd.RunE = s.asking(func(cmd *cobra.Command, client *api.Client, args []string) (err error) {
		if err := someHost(cmd, req.Hosts); err != nil {
			return err
		}
		req.Role = trust.Role(args[0])
		if req.Lifetime, err = days.duration(); err != nil {
			return err
		}
		issued, err := client.IssueToken(cmd.Context(), args[1], req)
		if err != nil {
			return refused(err)
		}
		return s.output(cmd).write(issued, func(w io.Writer) {
			listTokens(cmd.ErrOrStderr(), issued.Token)
			fmt.Fprintln(w, issued.Secret)
		})
	})
	return cmd
}

func listTokens(w io.Writer, all ...api.Token) {
	var rows [][]string
	for _, t := range all {
		expires := t.Expires.Local().Format(time.DateTime)
		if time.Now().After(t.Expires) {
			expires += ", expired"
		}
		rows = append(rows, []string{
			t.Name, string(t.Role), cmp.Or(strings.Join(t.Hosts, ","), "all"), cmp.Or((*userList)(&t.Users).String(), "all"), t.By, expires,
		})
	}
	table(w, []string{"TOKEN", "ROLE", "HOSTS", "USERS", "BY", "EXPIRES"}, rows)
}
