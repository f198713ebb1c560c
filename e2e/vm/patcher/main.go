// Command patcher has a guest's kernel rewrite code that its other processors run meanwhile, for some seconds. An emulator that
// keeps the translation of what was there before does not get through.
package main

import (
	"fmt"
	"log"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// setting switches a static key of the scheduler (kernel/sched/core.c), as the first rule at a device's ingress does one of the
// network's.
const setting = "/proc/sys/kernel/sched_schedstats"

func main() {
	for range runtime.NumCPU() {
		go func() {
			for {
				_ = unix.Nanosleep(&unix.Timespec{Nsec: 1000}, nil) // it is only to be scheduled
			}
		}()
	}
	n := 0
	for start := time.Now(); time.Since(start) < 10*time.Second; n++ {
		if err := os.WriteFile(setting, fmt.Append(nil, n%2), 0); err != nil {
			log.Fatal(err)
		}
	}
	log.Println("patched", n, "times")
}
