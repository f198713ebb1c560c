package worker

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// commitTables is a method of the agent, which owns the nftables tables of the host's network namespace.
const commitTables method[[]firewall.Request, tablesResult] = "commit-tables"

// A tablesResult is the kernel's refusal, which callers tell apart.
type tablesResult struct{ Errno uint32 }

func serveTables(_ context.Context, requests []firewall.Request) (tablesResult, error) {
	err := firewall.CommitRequests(requests)
	if errno, ok := errors.AsType[unix.Errno](err); ok {
		return tablesResult{uint32(errno)}, nil
	}
	return tablesResult{}, err
}

// delegateTables has the agent make this worker's nftables changes, if both are in the same network namespace.
func delegateTables(agent *peer) error {
	own, err1 := os.Readlink("/proc/self/ns/net")
	agents, err2 := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", os.Getppid()))
	if err := errors.Join(err1, err2); err != nil || own != agents {
		return err
	}
	firewall.Delegate(func(requests []firewall.Request) error {
		result, err := commitTables.call(context.Background(), agent, requests)
		if err == nil && result.Errno != 0 {
			return unix.Errno(result.Errno)
		}
		return err
	})
	return nil
}
