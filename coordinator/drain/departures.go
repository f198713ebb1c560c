package drain

import (
	"context"
	"errors"
	"reflect"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
)

// departures returns the trees that left during any drain of a host and have not migrated since. d is empty if the host is not drained.
func (k *Keeper) departures(host string, d migrate.Drain) []migrate.Departure {
	stored, _ := k.planner.Fleet.Settings.Departures.Find(host)
	d.Host = host
	return withDepartures(stored, k.planner.Scheduler.Records(), d)
}

// storeDepartures saves a host's departures, whose records may expire.
func (k *Keeper) storeDepartures(ctx context.Context, host string, list []migrate.Departure) error {
	table := k.planner.Fleet.Settings.Departures
	switch stored, _ := table.Find(host); {
	case len(stored)+len(list) == 0 || reflect.DeepEqual(stored, list):
		return nil
	case len(list) == 0:
		return table.Remove(ctx, host)
	}
	return table.Put(ctx, host, list)
}

// withoutExited removes the plain processes that their destination no longer has, before another process gets the PID.
// It keeps containers and units, which may start again, and the processes of a destination that does not answer.
func (k *Keeper) withoutExited(ctx context.Context, list []migrate.Departure) []migrate.Departure {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var hosts []string
	for _, g := range list {
		if g.Workload == "" && !slices.Contains(hosts, g.To) {
			hosts = append(hosts, g.To)
		}
	}
	for _, host := range hosts {
		there, err := k.planner.Fleet.ProcessesOf(ctx, host)
		if err != nil {
			continue
		}
		list = slices.DeleteFunc(list, func(g migrate.Departure) bool {
			return g.To == host && g.Workload == "" && !slices.ContainsFunc(there, func(p migrate.Process) bool { return p.PID == g.PID })
		})
	}
	return list
}

// ForgetHost removes the departures from and to a host that is being removed from the cluster.
func (k *Keeper) ForgetHost(ctx context.Context, removed string) error {
	table := k.planner.Fleet.Settings.Departures
	err := table.Remove(ctx, removed)
	goneThere := func(g migrate.Departure) bool { return g.To == removed }
	for _, host := range table.Names() {
		if stored, _ := table.Find(host); !slices.ContainsFunc(stored, goneThere) {
			continue
		}
		err = errors.Join(err, k.changeNow(ctx, host, func(ctx context.Context, d migrate.Drain) error {
			return k.storeDepartures(ctx, host, slices.DeleteFunc(k.departures(host, d), goneThere))
		}))
	}
	return err
}
