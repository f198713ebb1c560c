package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/trust"
)

const day = 24 * time.Hour

// tlsSettings are the flags of the verbs of tls.
type tlsSettings struct {
	*settings
	dir string
}

func newTLS(s *settings) *cobra.Command {
	t := &tlsSettings{settings: s}
	cmd := &cobra.Command{
		Use:   "tls",
		Short: "Manage the cluster CA and certificates",
		Long: `Daemons and clients authenticate with certificates from the cluster's own certificate
authority (CA). Each certificate has a role and a name; SECURITY.md describes the roles.
These commands manage an offline CA by hand; "migratectl init" creates an online one.

  migratectl tls init                        # ca.pem, ca.key, gossip.key
  migratectl tls issue coordinator host-a    # coordinator-host-a.pem and .key
  migratectl tls issue agent host-a
  migratectl tls issue operator anna

Give each daemon and client ca.pem and its own certificate and key. Daemons also need
gossip.key. Keep ca.key off the hosts: it can issue any identity. These commands do not
contact a coordinator.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.PersistentFlags().StringVar(&t.dir, "dir", ".", "directory for the CA and the certificates it issues")
	cmd.AddCommand(t.newInit(), t.newIssue(), t.newRenew(), t.newShow())
	return cmd
}

func (t *tlsSettings) path(name string) string { return filepath.Join(t.dir, name) }

// A lifetime is a flag, in days.
type lifetime uint16

func lifetimeOf(cmd *cobra.Command, days uint16) *lifetime {
	return (*lifetime)(cmd.Flags().Uint16("days", days, "validity period in days"))
}

func (l lifetime) duration() (time.Duration, error) {
	if l == 0 {
		return 0, errors.New("--days must be at least 1")
	}
	return time.Duration(l) * day, nil
}

func (t *tlsSettings) newInit() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "init",
		Short:   "Create a CA and a gossip key",
		Example: "  migratectl tls init --dir ~/pagurus-ca --cluster production",
		Args:    cobra.NoArgs,
	}
	cluster, days := cmd.Flags().String("cluster", "cluster", "human-readable cluster name"), lifetimeOf(cmd, 3650)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		valid, err := days.duration()
		if err != nil {
			return err
		}
		authority, err := trust.NewAuthority(*cluster, valid)
		if err != nil {
			return err
		}
		key, err := authority.KeyPEM()
		if err = errors.Join(err, os.MkdirAll(t.dir, 0o700)); err != nil {
			return err
		}
		return t.write(cmd, "ca", authority.CertificatePEM(), map[string][]byte{"ca.key": key, "gossip.key": trust.NewGossipKey()})
	}
	return cmd
}

func (t *tlsSettings) newIssue() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "issue ROLE NAME",
		Short: "Issue a key and certificate for a coordinator, agent, operator or viewer",
		Long: `Creates ROLE-NAME.pem and ROLE-NAME.key. For a daemon, NAME must match the name in its
configuration. Operators and viewers can be restricted to specific hosts and to the
processes of specific users.`,
		Example: `  migratectl tls issue agent host-a
  migratectl tls issue operator otto --host 'web-*' --uid 1000 --days 30`,
		Args: cobra.ExactArgs(2),
	}
	days := lifetimeOf(cmd, 365)
	hosts := cmd.Flags().StringSlice("host", nil, "restrict access to this `HOST`; * is a wildcard (repeatable)")
	var uids userList
	cmd.Flags().Var(&uids, "uid", "restrict access to processes of this `UID` or local user name (repeatable)")
	var addresses addrList
	cmd.Flags().Var(&addresses, "ip", "`ADDRESS` of a coordinator, so that clients such as curl can verify it (repeatable)")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if err := someHost(cmd, *hosts); err != nil {
			return err
		}
		id := trust.Identity{Role: trust.Role(args[0]), Name: args[1]}
		if id.Scope, err = trust.NewScope(*hosts, uids); err != nil {
			return fmt.Errorf("--host: %w", err)
		}
		authority, valid, err := t.authority(*days)
		if err != nil {
			return err
		}
		cert, key, err := authority.IssueWithAddresses(id, valid, addresses...)
		if err != nil {
			return err
		}
		name := fmt.Sprint(id.Role, "-", id.Name)
		return t.write(cmd, name, cert, map[string][]byte{name + ".key": key})
	}
	return cmd
}

// someHost refuses an empty --host, as of a variable that is not set: it would limit nothing.
func someHost(cmd *cobra.Command, hosts []string) error {
	if cmd.Flags().Changed("host") && len(hosts) == 0 {
		return errors.New("--host must not be empty; omit it to allow all hosts")
	}
	return nil
}

func (t *tlsSettings) newRenew() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "renew FILE...",
		Short: "Renew certificates",
		Long: `Replaces each certificate with a new one for the same identity and key, valid from now.
Once the file is installed, a daemon uses it for its next connection without a restart.`,
		Example: "  migratectl tls renew agent-*.pem",
		Args:    cobra.MinimumNArgs(1),
	}
	days := lifetimeOf(cmd, 365)
	cmd.RunE = func(cmd *cobra.Command, paths []string) error {
		authority, valid, err := t.authority(*days)
		if err != nil {
			return err
		}
		for _, path := range paths {
			cert, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			if cert, err = authority.Renew(cert, valid); err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
			if err := writeNew(path+".new", cert, 0o644); err != nil {
				return err
			}
			if err := os.Rename(path+".new", path); err != nil {
				return errors.Join(err, os.Remove(path+".new"))
			}
		}
		return t.show(cmd, paths...)
	}
	return cmd
}

func (t *tlsSettings) newShow() *cobra.Command {
	return &cobra.Command{
		Use:     "show [FILE...]",
		Short:   "Show the identity and expiry date of certificates",
		Long:    "Shows the given certificates, or all certificates in --dir. Signatures are not verified.",
		Example: "  migratectl tls show /etc/pagurus/agent.pem",
		RunE: func(cmd *cobra.Command, paths []string) error {
			if len(paths) == 0 {
				if paths, _ = filepath.Glob(t.path("*.pem")); len(paths) == 0 { // whatever the reason is
					return fmt.Errorf("no *.pem files in %s", t.dir)
				}
			}
			return t.show(cmd, paths...)
		},
	}
}

// authority reads it, for certificates that are valid for so long.
func (t *tlsSettings) authority(days lifetime) (*trust.Authority, time.Duration, error) {
	valid, err := days.duration()
	if err != nil {
		return nil, 0, err
	}
	cert, err := os.ReadFile(t.path("ca.pem"))
	var key []byte
	if err == nil {
		key, err = os.ReadFile(t.path("ca.key"))
	}
	if err != nil {
		return nil, 0, &hintError{err, `specify the CA directory with --dir, or create a CA with "migratectl tls init"`}
	}
	authority, err := trust.ParseAuthority(cert, key)
	return authority, valid, err
}

// write writes a certificate and secrets, all or none, and never in the place of others.
func (t *tlsSettings) write(cmd *cobra.Command, name string, cert []byte, secrets map[string][]byte) error {
	written := []string{t.path(name + ".pem")}
	err := writeNew(written[0], cert, 0o644)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s already exists: remove it first, or use \"migratectl tls renew\"", written[0])
	} else if err != nil {
		return err
	}
	for file, secret := range secrets {
		if err := writeNew(t.path(file), secret, 0o600); err != nil {
			for _, path := range written {
				err = errors.Join(err, os.Remove(path))
			}
			return err
		}
		written = append(written, t.path(file))
	}
	return t.show(cmd, written[0])
}

// A certificate is one as it is shown.
type certificate struct {
	File    string    `json:"file"`
	Role    string    `json:"role"` // or authority
	Name    string    `json:"name"`
	Hosts   []string  `json:"hosts,omitempty"`
	UIDs    []uint32  `json:"uids,omitempty"`
	Issuer  string    `json:"issuer"`
	Expires time.Time `json:"expires"`
}

func (t *tlsSettings) show(cmd *cobra.Command, paths ...string) error {
	var all []certificate
	var rows [][]string
	for _, path := range paths {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		d, err := trust.Describe(content)
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		id := d.Identity
		c := certificate{path, string(id.Role), id.Name, id.Scope.Hosts(), id.Scope.UIDs(), d.Issuer, d.Expires}
		if id == (trust.Identity{}) {
			c.Role, c.Name = "authority", d.Issuer
		}
		left := "expired"
		if days := time.Until(c.Expires).Round(time.Hour) / day; time.Now().Before(c.Expires) {
			left = plural(int(days), "day")
		}
		all, rows = append(all, c), append(rows, []string{c.File, c.Role, c.Name, limitedTo(c.Hosts), limitedTo(c.UIDs), c.Expires.Format(time.DateOnly), left})
	}
	return t.output(cmd).write(map[string][]certificate{"certificates": all}, func(w io.Writer) {
		table(w, []string{"FILE", "ROLE", "NAME", "HOSTS", "USERS", "EXPIRES", "LEFT"}, rows)
	})
}

func limitedTo[T any](some []T) string {
	if len(some) == 0 {
		return "-"
	}
	text := fmt.Sprint(some)
	return text[1 : len(text)-1]
}
