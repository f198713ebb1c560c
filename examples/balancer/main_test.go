package main

import (
	"bytes"
	"context"
	"os"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestBalance(t *testing.T) {
	c := clustertest.Start(t, 1)
	for pid, demand := range map[int]float64{2: 1.7, 3: 1, 4: 0.5} { // of which 2 would overload the other host
		c.World.AddProcess("host-a", pid)
		c.World.SetDemand(pid, demand)
	}
	client := c.Operator()
	if _, err := client.SetBalancing(t.Context(), api.Balancing{Interval: 100 * time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- balance(ctx, client) }()
	defer func() { stop(); t.Log("it has ended with: ", <-ended) }()

	var all []migrate.Report
	c.Eventually("two processes have moved", func() bool {
		all, _ = client.Migrations(ctx, api.Filter{State: migrate.StateDone})
		return len(all) == 2
	})
	if all[0].PID != 3 || all[0].Terms.Cause != "host-a is at 160%, host-b at 0%" || all[1].PID != 4 || all[1].To != "host-b" {
		t.Errorf("%+v", all)
	}
}

func TestIsShort(t *testing.T) {
	if text, err := os.ReadFile("main.go"); err != nil || bytes.Count(text, []byte("\n")) >= 100 {
		t.Errorf("docs/balancing.md promises less than a hundred lines (%v)", err)
	}
}
