package plan

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

func TestRank(t *testing.T) {
	host := func(freePercent uint64, load float64, twins, incoming int) contender {
		return contender{migrate.Host{CPUs: 4, MemoryBytes: 100, FreeBytes: freePercent, Load1: load}, incoming, twins}
	}
	for name, pair := range map[string][2]contender{
		"memory":                   {host(60, 1, 0, 0), host(50, 1, 0, 0)},
		"processors":               {host(50, 1, 0, 0), host(50, 2, 0, 0)},
		"overload":                 {host(50, 5, 0, 0), host(50, 7, 0, 0)},
		"on the way":               {host(50, 1, 0, 0), host(50, 1, 0, 1)},
		"spread":                   {host(50, 1, 0, 0), host(80, 1, 1, 0)},
		"but not to a swamped one": {host(80, 0, 1, 0), host(20, 4, 0, 0)},
		"boasting":                 {host(100, 0, 0, 0), host(900, -50, 1, 0)},
	} {
		if pair[0].score() <= pair[1].score() {
			t.Errorf("%s: %v is no better than %v", name, pair[0], pair[1])
		}
	}
}
