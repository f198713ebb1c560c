package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

// filteredLists are the commands whose output the coordinator limits to the caller's scope.
var filteredLists = []string{"hosts", "ps", "migrations", "drains", "load", "events", "address ls", "status"}

// noteRestriction warns, on standard error, if permissions hide a part of the command's list.
func (in invocation) noteRestriction(ctx context.Context, client *api.Client) error {
	if in.cmd == nil || len(in.args) > 0 || !slices.Contains(filteredLists, strings.TrimPrefix(in.cmd.CommandPath(), "migratectl ")) {
		return nil
	}
	id, err := client.Identity(ctx)
	if errors.Is(err, api.ErrNoAnswer) { // other errors mean an older coordinator
		return err
	}
	if scope := scopeOf(id); scope != "" {
		fmt.Fprintf(in.cmd.ErrOrStderr(), "migratectl: this list is limited by permissions: %s %s sees only %s; an unrestricted operator sees everything\n", id.Role, id.Name, scope)
	}
	return nil
}

// scopeOf describes what an identity is limited to, or returns "".
func scopeOf(id api.Identity) string {
	if id.Role == trust.RoleAgent {
		return "its own host"
	}
	var limits []string
	if len(id.Hosts) > 0 {
		limits = append(limits, "hosts matching "+strings.Join(id.Hosts, ", "))
	}
	if len(id.Users) > 0 {
		limits = append(limits, "processes of UID "+limitedTo(id.Users))
	}
	return strings.Join(limits, " and ")
}
