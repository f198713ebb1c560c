package netsock

import (
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

func TestConntrackTableFull(t *testing.T) {
	inettest.EnterNetwork(t)
	check := func(entries int) []migrate.Finding {
		c := &kind.Check{Findings: &kind.Findings{}, Image: &image.Image{Tracked: make([]image.Tracked, entries)}}
		c.Image.Tracked[0].WireLocal = netip.MustParseAddrPort("192.0.2.1:80")
		checkConntrack(c)
		return c.Blockers
	}
	if blockers := check(1); len(blockers) > 0 {
		t.Fatal(blockers)
	}
	text, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_max")
	limit, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	if blockers := check(limit + 1); err != nil || len(blockers) != 1 || blockers[0].Code != migrate.CodeConntrack {
		t.Errorf("blockers %v, %v", blockers, err)
	}
}
