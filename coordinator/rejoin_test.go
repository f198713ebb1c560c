package coordinator_test

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// A restarted coordinator does not call a host unknown that is late to find it.
func TestRequestWaitsForRejoiningHost(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := clustertest.Start(t, 1)
	client := c.Operator()
	c.Eventually("the log lists host-a", func() bool {
		snapshot, err := client.Snapshot(t.Context())
		return err == nil && bytes.Contains(snapshot, []byte("host-a/agent"))
	})
	c.Agent("host-a").Kill()
	c.Kill("one")
	c.Boot("one")
	c.Leader()
	var check migrate.Check
	done := make(chan error, 1)
	go func() {
		var err error
		check, err = client.Check(t.Context(), api.CheckRequest{Workload: "unit/none.service", From: "host-a"})
		done <- err
	}()
	<-time.After(7 * time.Second) // longer than a new cluster waits for any host
	c.Agent("host-a").Restart()
	if err := <-done; err != nil || !slices.ContainsFunc(check.Blockers, func(f migrate.Finding) bool { return f.Code == migrate.CodeNoSuchProcess }) {
		t.Errorf("got %v, %v; want host-a's own answer", check.Blockers, err)
	}
}
