package survey

import (
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

func TestAddresses(t *testing.T) {
	bound, other := netip.MustParseAddr("127.0.0.2"), netip.MustParseAddr("127.0.0.3")
	self := []migrate.Process{{PID: os.Getpid()}}
	l, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	uses, err := Addresses(self, []netip.Addr{bound, other}, nil)
	if got := uses[os.Getpid()]; err != nil || len(got) != 1 || got[bound] != migratev1.Evidence_EVIDENCE_BOUND {
		t.Errorf("%v, %v", got, err)
	}
}

func TestEvidence(t *testing.T) {
	address := netip.MustParseAddr("10.0.0.100")
	at := func(text string) Port { return Port{At: netip.MustParseAddrPort(text)} }
	traffic := map[Port]migratev1.Evidence{at("10.0.0.100:81"): migratev1.Evidence_EVIDENCE_RECENT}
	for _, tt := range []struct {
		socket socket
		want   migratev1.Evidence
	}{
		{socket{Port: at("10.0.0.100:80")}, migratev1.Evidence_EVIDENCE_BOUND},
		{socket{Port: at("10.0.0.1:80"), listening: true}, 0},
		{socket{Port: at("0.0.0.0:80"), listening: true}, migratev1.Evidence_EVIDENCE_WILDCARD},
		{socket{Port: at("0.0.0.0:81"), listening: true}, migratev1.Evidence_EVIDENCE_RECENT},
		{socket{Port: at("0.0.0.0:22"), listening: true}, migratev1.Evidence_EVIDENCE_HOST_PORT},
		{socket{Port: at("[::]:80"), listening: true}, migratev1.Evidence_EVIDENCE_WILDCARD},
		{socket{Port: at("[::]:80"), listening: true, v6only: true}, 0},
		{socket{Port: Port{netip.MustParseAddrPort("0.0.0.0:40000"), true}, listening: true}, 0},
	} {
		if got := tt.socket.evidence(address, traffic); got != tt.want {
			t.Errorf("%+v: %v, want %v", tt.socket, got, tt.want)
		}
	}
}
