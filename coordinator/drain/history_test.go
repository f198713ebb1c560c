package drain

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

func done(id string, pid int, from, to string) migrate.Record {
	return migrate.Record{ID: id, PID: pid, From: from, To: to, State: migrate.StateDone, Created: time.Unix(100, 0)}
}

func TestDepartures(t *testing.T) {
	earlier, drained, byHand, onward := done("1", 1, "a", "b"), done("2", 2, "a", "b"), done("3", 3, "a", "b"), done("4", 4, "a", "b")
	earlier.Created, drained.Addresses, byHand.Options.With = time.Unix(1, 0), []netip.Prefix{service}, []int{9}
	d := migrate.Drain{ID: "d", Host: "a", Since: time.Unix(50, 0), Trees: []migrate.DrainedTree{{Migration: "2", Workload: "container/web"}}}
	list := withDepartures(nil, []migrate.Record{earlier, drained, byHand, onward, done("5", 4, "b", "c")}, d)
	if len(list) != 2 || list[0].Workload != "container/web" || !slices.Equal(list[0].Options.WithAddresses, []netip.Addr{service.Addr()}) || len(list[1].Options.With) != 1 {
		t.Fatalf("%+v", list)
	}
	// The drain is undone and the records have expired. One tree has returned.
	if list = withDepartures(list, []migrate.Record{done("6", 2, "b", "a")}, migrate.Drain{}); len(list) != 1 || list[0].PID != 3 {
		t.Errorf("%+v", list)
	}
}

func TestDepartureIsListedOnce(t *testing.T) {
	stored := []migrate.Departure{{Migration: "1", To: "b", PID: 2}, {Migration: "2", To: "b", PID: 3, Workload: "unit/db.service"}, {Migration: "3", To: "b", PID: 4}}
	process, unit := done("7", 2, "a", "b"), done("8", 9, "a", "c") // the records of their returns have expired
	unit.Options.Workloads = []string{"unit/db.service"}
	var got []string
	for _, g := range withDepartures(stored, []migrate.Record{process, unit}, migrate.Drain{ID: "d", Host: "a"}) {
		got = append(got, g.Migration)
	}
	if want := []string{"3", "7", "8"}; !slices.Equal(got, want) {
		t.Errorf("the departures are %v, want %v", got, want)
	}
}

func TestLeftBehind(t *testing.T) {
	left, owner := done("1", 2, "a", "b"), done("2", 3, "a", "b")
	left.Warnings = []migrate.Finding{{Code: migrate.CodeAddressStays, Detail: "service address 10.0.0.100 is not migrated"}}
	owner.Addresses = []netip.Prefix{service}
	for want, histories := range map[string][][]migrate.Record{
		"b": {{left}},
		"c": {{left, done("2", 2, "b", "c")}},
		"":  {{left, done("2", 2, "b", "a")}, {left, owner}, {done("1", 2, "a", "b")}},
	} {
		for _, history := range histories {
			if r, _ := leftBehindBy(history, "a", service.Addr()); r.To != want {
				t.Errorf("%+v: its listener is on %q, want %q", history, r.To, want)
			}
		}
	}
	if _, ok := leftBehindBy([]migrate.Record{left}, "a", netip.MustParseAddr("10.0.0.10")); ok {
		t.Error("it matches the prefix of another address")
	}
}

func TestDepartedUnits(t *testing.T) {
	left, back := done("1", 2, "a", "b"), done("2", 2, "b", "a")
	left.Options.Workloads, back.Options.Workloads = []string{"unit/db.service"}, []string{"unit/db.service"}
	if gone, returned := departedUnits([]migrate.Record{left}, "a"), departedUnits([]migrate.Record{left, back}, "a"); len(gone) != 1 || len(returned) != 0 {
		t.Errorf("%v, then %v", gone, returned)
	}
}

// A workload that returns without the flag brings its directory back.
func TestCarriedAway(t *testing.T) {
	left, flagged := done("1", 2, "a", "b"), done("2", 9, "b", "a")
	left.Options.CarryDirectories, flagged.Options.CarryDirectories = []string{"/data"}, []string{"/data"}
	for want, histories := range map[string][][]migrate.Record{
		"b": {{left}, {left, done("2", 3, "b", "a")}},
		"c": {{left, done("2", 2, "b", "c")}},
		"":  {{left, flagged}, {left, done("2", 2, "b", "a")}, {left, done("2", 2, "b", "c"), done("3", 2, "c", "a")}},
	} {
		for _, history := range histories {
			if got := carriedAway(history, "a")["/data"].To; got != want {
				t.Errorf("%+v: the directory is on %q, want %q", history, got, want)
			}
		}
	}
}
