package migrate

import (
	"fmt"
	"testing"
	"time"
)

func TestHours(t *testing.T) {
	for _, tt := range []struct {
		hours Hours
		at    string
		has   bool
	}{
		{"", "12:00Z", true},
		{"09:00-17:00", "08:59Z", false},
		{"09:00-17:00", "09:00Z", true},
		{"09:00-17:00", "17:00Z", false},
		{"09:00-17:00", "18:00+02:00", true},
		{"22:00-06:00", "23:59Z", true},
		{"22:00-06:00", "00:00Z", true},
		{"22:00-06:00", "06:00Z", false},
		{"22:00-06:00", "21:59Z", false},
	} {
		if at, err := time.Parse("15:04Z07:00", tt.at); err != nil || tt.hours.Has(at) != tt.has {
			t.Errorf("%s has %s: not %t, %v", tt.hours, tt.at, tt.has, err)
		}
	}
	for want, sets := range map[bool][][]Hours{
		true:  {nil, {""}, {"", "22:00-06:00"}, {"22:00-06:00", "05:59-07:00"}, {"22:00-06:00", "05:00-23:00", "12:00-22:01"}},
		false: {{"22:00-06:00", "06:00-22:00"}, {"00:00-16:00", "08:00-00:00", "16:00-08:00"}},
	} {
		for _, set := range sets {
			if Overlap(set...) != want {
				t.Errorf("%v overlap: not %t", set, want)
			}
		}
	}
	for _, hours := range []Hours{"9-17", "09:00", "09:00-09:00", "09:00-24:00"} {
		if (Policy{Name: "p", Hours: hours}).Validate() == nil {
			t.Errorf("%s are taken for hours", hours)
		}
	}
}

var someProcesses = []Process{
	{PID: 10, PPID: 1, Command: "sh start.sh"},
	{PID: 12, PPID: 11, Command: "postgres: walwriter", UID: 999},
	{PID: 11, PPID: 10, Command: "/usr/bin/postgres -D /srv", UID: 999},
	{PID: 20, PPID: 1, Command: "sleep 1", UID: 1000},
	{PID: 30, PPID: 31},
	{PID: 31, PPID: 30},
}

func TestTrees(t *testing.T) {
	pids := func(all []Process) (text string) {
		for _, p := range all {
			text += fmt.Sprint(" ", p.PID)
		}
		return text
	}
	for pid, want := range map[int]string{10: " 10 11 12", 11: " 11 12", 30: " 30 31", 1: ""} {
		if got := pids(Tree(someProcesses, pid)); got != want {
			t.Errorf("the tree of %d is%s", pid, got)
		}
	}
	if got := pids(Roots(someProcesses)); got != " 10 20" {
		t.Errorf("the roots are%s", got)
	}
}

func TestMatch(t *testing.T) {
	for _, tt := range []struct {
		match Match
		pid   int
	}{
		{Match{}, 10},
		{Match{Command: "postgres"}, 11},
		{Match{Command: "^postgres"}, 12},
		{Match{Users: []uint32{5, 999}, Labels: Labels{"disk": "ssd"}}, 11},
		{Match{Users: []uint32{999}, Command: "start"}, 0}, // each is true, of different ones
		{Match{Labels: Labels{"disk": "ssd", "rack": "r2"}}, 0},
	} {
		if p, ok := tt.match.Find(Tree(someProcesses, 10), Labels{"disk": "ssd", "rack": "r1"}); p.PID != tt.pid || ok != (tt.pid != 0) {
			t.Errorf("%+v finds %d, %t", tt.match, p.PID, ok)
		}
	}
}

func TestBandwidthBudget(t *testing.T) {
	for _, tt := range []struct {
		limits     Limits
		asked, has uint64
	}{
		{Limits{}, 0, 0},
		{Limits{BandwidthBytes: 100}, 0, 100},
		{Limits{BandwidthBytes: 100, Outgoing: 2, Incoming: 4}, 0, 25},
		{Limits{BandwidthBytes: 100, Outgoing: 4}, 60, 60},
		{Limits{BandwidthBytes: 100}, 200, 100},
		{Limits{BandwidthBytes: 1, Outgoing: 2}, 0, 1}, // 0 would be all there is
	} {
		if got := tt.limits.Bound(Options{BandwidthBytes: tt.asked}).BandwidthBytes; got != tt.has {
			t.Errorf("%+v give %d who asks for %d", tt.limits, got, tt.asked)
		}
	}
}
