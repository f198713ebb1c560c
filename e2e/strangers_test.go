package e2e

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestStrangers looks which ports a host has open, and what each answers to who has no certificate: nothing but TLS's refusal, or
// gossip's in its cipher. Who is slow is dropped, and a process moves while hundreds of them wait at each port and say nothing.
func TestStrangers(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 2*time.Minute)
	const flood = 600
	raiseDescriptors(t, 10*flood)
	ports := map[uint16]string{7410: "gossip", 7411: "raft", 7412: "gRPC", 7413: "HTTP", 7420: "gossip", 7421: "gRPC", 7422: "pages"}
	scan := func(table, state string) (open []uint16) {
		for line := range strings.Lines(on(ctx, t, "host-b", "cat", table, table+"6")) {
			if words := strings.Fields(line); words[3] == state {
				port, _ := strconv.ParseUint(words[1][len(words[1])-4:], 16, 16)
				open = append(open, uint16(port))
			}
		}
		slices.Sort(open)
		return open
	}
	open, openUDPs := scan("/proc/net/tcp", "0A"), scan("/proc/net/udp", "07") // TCP_LISTEN; TCP_CLOSE, which is not connected
	if fmt.Sprint(open, openUDPs) != "[7410 7411 7412 7413 7420 7421 7422] [7410 7420]" {
		t.Errorf("open are %v, and for UDP %v", open, openUDPs)
	}
	for _, port := range openUDPs {
		conn := openUDP(t, 0, netip.AddrPortFrom(host(t, "host-b").Address(), port))
		if _, err := io.WriteString(conn, "\x00\x81\xa5SeqNo\x01"); err != nil { // memberlist's ping, without its cipher
			t.Fatal(err)
		}
		defer func() { // it has had all of the test's time
			_ = conn.SetDeadline(time.Now().Add(100 * time.Millisecond))
			n, err := conn.Read(make([]byte, 2000))
			if t.Logf("%d/udp (gossip), pinged: %d bytes", port, n); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("it answers: %v", err)
			}
		}()
	}
	dial := func(port uint16) (conn net.Conn) {
		if err := within(t, "client", func() (err error) {
			conn, err = net.Dial("tcp", netip.AddrPortFrom(host(t, "host-b").Address(), port).String())
			return err
		}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
		return conn
	}
	files := filepath.Join(filepath.Dir(host(t, "host-b").Daemon("agent").Log()), "../operator")
	operator, err := tls.LoadX509KeyPair(files+".pem", files+".key")
	if err != nil {
		t.Fatal(err)
	}
	known := tls.Client(dial(7413), &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{operator}})
	if _, err := io.WriteString(known, "GET /v1/status HTTP/1.1\r\nHo"); err != nil {
		t.Fatal(err)
	}
	slow := map[string]net.Conn{"half a request of an operator": known}
	for _, port := range open {
		slow[fmt.Sprint("silence at port ", port)] = dial(port)
		for how, conn := range map[string]net.Conn{"plainly": dial(port), "by TLS": tls.Client(dial(port), &tls.Config{InsecureSkipVerify: true})} {
			_, err := io.WriteString(conn, "GET /v1/status HTTP/1.0\r\n\r\n")
			var answer []byte
			if err == nil {
				answer, err = io.ReadAll(conn)
			}
			t.Logf("%d (%s), asked %s: %d bytes, %v", port, ports[port], how, len(answer), err)
			const encrypted = 10 // memberlist's kind of message
			if errors.Is(err, os.ErrDeadlineExceeded) || len(answer) > 0 && (ports[port] != "gossip" || answer[0] != encrypted) {
				t.Errorf("it answers %q", answer)
			}
		}
	}
	for what, conn := range slow { // before the flood, to which they would give way
		if _, err := io.ReadAll(conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s is waited for without end", what)
		}
	}
	p := start(ctx, t, "host-a", "$BIN/workload", "memory", "-size", "8MiB", "-ask", "$ASK")
	for _, port := range open {
		for range flood {
			dial(port)
		}
	}
	moved(ctx, t, p, "host-b")
	moved(ctx, t, p, "host-a")
}
