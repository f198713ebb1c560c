package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// migrationIDLength is the length of a complete migration ID.
const migrationIDLength = 16

// An invocation is the running command with the arguments that its RunE receives.
type invocation struct {
	cmd  *cobra.Command
	args []string
}

// resolve rewrites, in place, host names in another case and migration ID prefixes as the
// cluster spells them. It finds them by their placeholders in the usage text (HOST, HOSTS,
// ID, MIGRATION). Values that match nothing are left for the coordinator to refuse.
func (in invocation) resolve(ctx context.Context, client *api.Client) (err error) {
	if in.cmd == nil {
		return nil
	}
	status := sync.OnceValues(func() (api.Status, error) { return client.Status(ctx) })
	host := func(name string) string {
		known, failed := status()
		if errors.Is(failed, api.ErrNoAnswer) {
			err = failed // instead of waiting for a second timeout
		}
		return matchHost(known, name)
	}
	in.cmd.Flags().Visit(func(flag *pflag.Flag) {
		if placeholder, _ := pflag.UnquoteUsage(flag); placeholder != "HOST" && placeholder != "HOSTS" {
			return
		}
		// These flags hold plain strings, so setting them cannot fail.
		if list, ok := flag.Value.(pflag.SliceValue); ok {
			names := list.GetSlice()
			for i := range names {
				names[i] = host(names[i])
			}
			_ = list.Replace(names)
		} else {
			_ = flag.Value.Set(host(flag.Value.String()))
		}
	})
	if usage := strings.Fields(in.cmd.Use); err == nil && len(usage) > 1 && len(in.args) > 0 {
		switch strings.Trim(usage[1], "[]") {
		case "HOST":
			in.args[0] = host(in.args[0])
		case "ID", "MIGRATION":
			in.args[0], err = resolveMigration(ctx, client, in.args[0])
		}
	}
	return err
}

// matchHost returns the only member whose name equals name in any case, or else name.
func matchHost(status api.Status, name string) string {
	names := []string{migrate.AnyHost}
	for _, h := range status.Hosts {
		names = append(names, h.Name)
	}
	for _, s := range status.Servers {
		names = append(names, s.Name)
	}
	names = slices.Compact(slices.DeleteFunc(names, func(n string) bool { return !strings.EqualFold(n, name) }))
	if len(names) == 1 {
		return names[0]
	}
	return name
}

func resolveMigration(ctx context.Context, client *api.Client, text string) (string, error) {
	prefix := strings.ToLower(text)
	if prefix == "" || len(prefix) >= migrationIDLength {
		return prefix, nil
	}
	all, err := client.Migrations(ctx, api.Filter{})
	if _, refused := errors.AsType[*api.Error](err); refused && !errors.Is(err, api.ErrNoAnswer) {
		return text, nil
	}
	all = slices.DeleteFunc(all, func(r migrate.Report) bool { return !strings.HasPrefix(r.ID, prefix) })
	switch {
	case err != nil || len(all) == 0:
		return text, err
	case len(all) == 1:
		return all[0].ID, nil
	}
	return "", fmt.Errorf("%s matches %d migrations, including %s and %s; use more characters", text, len(all), all[len(all)-2].ID, all[len(all)-1].ID)
}
