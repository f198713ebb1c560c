// Balancer replaces the built-in balancer. It follows the load events. When a host is the busiest and overloaded in three
// consecutive measurements, it migrates the largest process tree that fits to the least loaded host.
//
//	migratectl balance off
//	go run ./examples/balancer /run/pagurus/agent.sock
//
// The socket must grant the operator role. Policies, drains and limits apply as for any client.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

const (
	threshold = 0.8 // of a host's processors
	hold      = 3   // measurements
	coolDown  = 10 * time.Minute
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: balancer SOCKET")
	}
	client, err := api.NewClient(api.Config{Socket: os.Args[1]})
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(balance(context.Background(), client))
}

func balance(ctx context.Context, client *api.Client) error {
	busiest, times, moved := "", 0, time.Time{}
	tried := make(map[int]time.Time) // by PID, which a process keeps when it moves
	for load, err := range client.Loads(ctx) {
		if err != nil {
			return err
		}
		hosts := slices.DeleteFunc(load.Hosts, func(h api.HostLoad) bool { return h.Unschedulable })
		if len(hosts) < 2 || load.Since.Before(moved) {
			continue
		}
		slices.SortFunc(hosts, func(a, b api.HostLoad) int { return cmp.Compare(a.CPULoad(), b.CPULoad()) })
		to, from := hosts[0], hosts[len(hosts)-1]
		if from.Name != busiest || from.CPULoad() <= threshold {
			busiest, times = from.Name, 0
		}
		if from.CPULoad() > threshold {
			times++
		}
		if times < hold {
			continue
		}
		at := slices.IndexFunc(from.Trees, func(t api.TreeLoad) bool {
			fits := (to.Wanted()+t.Wanted())/float64(to.CPUs) <= threshold && t.ResidentBytes < to.FreeBytes/2
			return fits && t.Wanted() > 0.1 && t.Migration == "" && time.Since(tried[t.PID]) > coolDown
		})
		if at < 0 {
			continue
		}
		pid := from.Trees[at].PID
		tried[pid], times = time.Now(), 0
		cause := fmt.Sprintf("%s is at %.0f%%, %s at %.0f%%", from.Name, 100*from.CPULoad(), to.Name, 100*to.CPULoad())
		r, err := client.Move(ctx, api.MoveRequest{PID: pid, From: from.Name, To: to.Name, Cause: cause})
		if err != nil {
			return err
		}
		for r, err = range client.Watch(ctx, r.ID) { // until it has ended
			if err != nil {
				return err
			}
		}
		moved = r.Created.Add(time.Duration(r.TotalMS * float64(time.Millisecond))) // earlier measurements are stale
		log.Printf("process %d (%s): %s %s", pid, cause, r.State, r.Reason)
	}
	return nil
}
