package systemd

import (
	"context"
	"errors"
	"fmt"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

// An account is a local user or group of a service. The processes and their files keep their IDs, but a restart looks the name up.
// Hosts that installed their packages in another order have different IDs.
type account struct {
	Name, ID string
	Group    bool `json:",omitempty"`
}

// findAccounts leaves out the IDs that /etc/passwd and /etc/group lack. Those come from a directory service, or are dynamic.
func (d *description) findAccounts(context.Context) error {
	var all []account
	for _, uid := range d.procs.uids {
		u, err := user.LookupId(strconv.Itoa(int(uid)))
		if err == nil {
			all = append(all, account{Name: u.Username, ID: u.Uid})
		} else if !unknownAccount(err) {
			return err
		}
	}
	for _, gid := range d.procs.gids {
		g, err := user.LookupGroupId(strconv.Itoa(int(gid)))
		if err == nil {
			all = append(all, account{Name: g.Name, ID: g.Gid, Group: true})
		} else if !unknownAccount(err) {
			return err
		}
	}
	if !d.options.AllowDegraded {
		d.spec.Accounts = all
	}
	return nil
}

func unknownAccount(err error) bool {
	return errors.As(err, new(user.UnknownUserIdError)) || errors.As(err, new(user.UnknownGroupIdError)) ||
		errors.As(err, new(user.UnknownUserError)) || errors.As(err, new(user.UnknownGroupError))
}

func (a account) lookUp() (id string, err error) {
	if a.Group {
		g, err := user.LookupGroup(a.Name)
		if err != nil {
			return "", err
		}
		return g.Gid, nil
	}
	u, err := user.Lookup(a.Name)
	if err != nil {
		return "", err
	}
	return u.Uid, nil
}

func (a account) check(unit string) error {
	kind, flag, owner := "user", "--uid", "chown"
	if a.Group {
		kind, flag, owner = "group", "--gid", "chgrp"
	}
	arguments := fmt.Sprintf("%s %s %s", flag, a.ID, migrate.ShellQuote(a.Name))
	switch id, err := a.lookUp(); {
	case unknownAccount(err):
		return sandbox.Refusef(fmt.Sprintf("create it there with `%sadd --system %s`", kind, arguments), "the %s %s of %s does not exist on the destination", kind, a.Name, unit)
	case err != nil || id == a.ID:
		return err
	default:
		return sandbox.Refusef(fmt.Sprintf("run `%smod %s` there, and %s its files; the service could not use its files after a restart", kind, arguments, owner),
			"the %s %s of %s has the ID %s on the source and %s on the destination", kind, a.Name, unit, a.ID, id)
	}
}

// dedicated reports a user of the service that exists for one program.
func (d *description) dedicated(uid uint32) bool {
	return slices.Contains(d.procs.uids, uid) && (strconv.Itoa(int(uid)) == d.spec.DynamicUID || isSystemUser(uid))
}

func isSystemUser(uid uint32) bool {
	const firstLogin, daemon, webServer = 1000, 1, 33 // the last two are shared by Debian's packages
	return uid > daemon && uid != webServer && uid < firstLogin
}

// exclusive reports a dedicated user that no other running service has. The instances of a template share theirs.
func (d *description) exclusive(uid uint32) bool {
	return d.dedicated(uid) && !slices.Contains(d.othersUIDs, uid) && !strings.Contains(d.Name, "@")
}
