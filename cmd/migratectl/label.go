package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newLabel(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "label HOST KEY=VALUE|KEY- ...",
		Short: "Set or remove host labels",
		Long: `Sets labels on a host, for use by policies and "move --to any --require". KEY- removes
a label. Other labels are unchanged. "migratectl hosts" shows the current labels.`,
		Example: "  migratectl label host-b disk=ssd rack=r2\n  migratectl label host-b disk-",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 {
				return errors.New("a host and at least one label are required: " + cmd.UseLine())
			}
			return nil
		},
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			hosts, err := client.Hosts(cmd.Context())
			if err != nil {
				return err
			}
			labels := migrate.Labels{}
			if at := slices.IndexFunc(hosts, func(h migrate.Host) bool { return h.Name == args[0] }); at >= 0 {
				maps.Copy(labels, hosts[at].Labels)
			}
			for _, arg := range args[1:] {
				if key, ok := strings.CutSuffix(arg, "-"); ok && !strings.Contains(key, "=") {
					delete(labels, key)
				} else if err := (*labelList)(&labels).Set(arg); err != nil {
					return err
				}
			}
			if err := client.Label(cmd.Context(), args[0], labels); err != nil {
				return refusedFor(err, api.CodeInvalid, api.CodeNotFound)
			}
			return s.output(cmd).write(api.Labels{Labels: labels}, func(w io.Writer) {
				fmt.Fprintf(w, "%s has %s.\n", args[0], strings.TrimSuffix(plural(len(labels), "label")+": "+labels.String(), ": "))
			})
		}),
	}
}

// A labelList is a flag that may be repeated.
type labelList migrate.Labels

func (l *labelList) Type() string   { return "KEY=VALUE" }
func (l *labelList) String() string { return migrate.Labels(*l).String() }

// Set takes one label, or several with commas between them.
func (l *labelList) Set(text string) error {
	if *l == nil {
		*l = labelList{}
	}
	for one := range strings.SplitSeq(text, ",") {
		key, value, ok := strings.Cut(one, "=")
		if !ok {
			return fmt.Errorf("%q is not a label: use KEY=VALUE, such as disk=ssd", one)
		}
		(*l)[key] = value
	}
	return migrate.Labels(*l).Validate()
}
