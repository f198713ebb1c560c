package api_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// Move returns once the request is recorded. A migration that is refused or
// aborted is not an error: the outcome is in its final report.
func ExampleClient_Move() {
	// On a real host, the socket is /run/pagurus/agent.sock.
	socket, stop := startCluster("host-a", 4242)
	defer stop()
	client, err := api.NewClient(api.Config{Socket: socket})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	for _, pid := range []int{4242, 9999} {
		report, err := client.Move(ctx, api.MoveRequest{PID: pid, From: "host-a", To: "host-b"})
		if err != nil {
			log.Fatal(err)
		}
		for report, err = range client.Watch(ctx, report.ID) {
			if err != nil {
				log.Fatal(err)
			}
		}
		fmt.Printf("process %d to %s: %s\n", report.PID, report.To, report.State)
		for _, blocker := range report.Blockers {
			fmt.Println("blocker:", blocker.Code)
		}
	}
	// Output:
	// process 4242 to host-b: DONE
	// process 9999 to host-b: REFUSED
	// blocker: no-such-process
}

// Watch yields the current report and then its updates, until both hosts have
// finished. The first report can already be the last.
func ExampleClient_Watch() {
	// On a real host, the socket is /run/pagurus/agent.sock.
	socket, stop := startCluster("host-a", 4242)
	defer stop()
	client, err := api.NewClient(api.Config{Socket: socket})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	migration, err := client.Move(ctx, api.MoveRequest{PID: 4242, From: "host-a", To: "any"})
	if err != nil {
		log.Fatal(err)
	}
	for report, err := range client.Watch(ctx, migration.ID) {
		if err != nil {
			log.Fatal(err) // Only the watch has ended. The migration continues.
		}
		if !report.Settled {
			log.Printf("%s after %d pre-copy rounds", report.State, len(report.Rounds))
			continue
		}
		fmt.Printf("%s: process %d, from %s to %s\n", report.State, report.PID, report.From, report.To)
	}
	// Output:
	// DONE: process 4242, from host-a to host-b
}

// Drain marks a host unschedulable and migrates its process trees. The drain
// runs in the coordinators, so it continues if the client exits.
func ExampleClient_Drain() {
	// On a real host, the socket is /run/pagurus/agent.sock.
	socket, stop := startCluster("host-a", 4242, 4243)
	defer stop()
	client, err := api.NewClient(api.Config{Socket: socket})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	drain, err := client.Drain(ctx, "host-a", api.DrainRequest{MaxParallel: 2})
	poll := time.Tick(200 * time.Millisecond)
	for err == nil && drain.State == migrate.DrainRunning {
		<-poll
		drain, err = client.DrainOf(ctx, "host-a")
	}
	if err != nil {
		log.Fatal(err)
	}
	// A drain is also done if some trees cannot migrate. Check SafeToReboot before a reboot.
	fmt.Printf("drain %s: %d moved, %d left\n", drain.State, drain.Count(migrate.TreeMoved), drain.Count(migrate.TreeStays))

	// The host accepts no migrations until it is undrained.
	drain, err = client.Undrain(ctx, "host-a")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("drain", drain.State)
	// Output:
	// drain done: 2 moved, 0 left
	// drain undone
}
