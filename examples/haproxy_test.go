package examples_test

import (
	"bufio"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// A fakeHAProxy is the admin socket of a proxy with the one server web/app.
type fakeHAProxy struct {
	address, weight string
	reply           string // to "set server ... addr"
	refuses         bool
}

func (h *fakeHAProxy) serve(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		line, _ := bufio.NewReader(conn).ReadString('\n')
		line = strings.TrimSpace(line)
		if weight, ok := strings.CutPrefix(line, "set weight web/app "); ok {
			h.weight = weight
		} else if address, ok := strings.CutPrefix(line, "set server web/app addr "); ok {
			if fmt.Fprintln(conn, h.reply); !h.refuses {
				h.address = address
			}
		} else {
			fmt.Fprintf(conn, "# pxname,svname,scur,addr,\nweb,app,0,%s,\n", net.JoinHostPort(h.address, "80"))
		}
		conn.Close()
	}
}

func TestHAProxyHook(t *testing.T) {
	python := testenv.Tool(t, "python3")
	const source = "192.0.2.1"
	for _, tt := range []struct {
		name, point, now, reply string
		refuses                 bool
		weight                  string
	}{
		{"abort on 2.6", "aborted", source, "no need to change the addr", false, "100%"},
		{"abort on 3.0", "aborted", source, "nothing changed", false, "100%"},
		{"abort with unknown address", "aborted", "", "Invalid addr", true, "100%"},
		{"move", "post-move", "2001:db8::2", "IP changed", false, "100%"},
		{"move with refused address", "post-move", "192.0.2.2", "Invalid addr", true, "0"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
			if err != nil {
				t.Fatal(err)
			}
			proxy := &fakeHAProxy{address: source, weight: "0", reply: tt.reply, refuses: tt.refuses}
			var serving sync.WaitGroup
			serving.Go(func() { proxy.serve(l) })
			hook := exec.CommandContext(t.Context(), python, "hooks/haproxy", tt.point)
			hook.Env = append(hook.Environ(), "HAPROXY_SOCKET="+l.Addr().String())
			hook.Stdin = strings.NewReader(fmt.Sprintf(`{"hook":"web.app","point":%q,"addresses":[],"now":{"address":%q}}`, tt.point, tt.now))
			out, err := hook.CombinedOutput()
			l.Close()
			serving.Wait()
			if (err != nil) != tt.refuses || proxy.weight != tt.weight || !tt.refuses && proxy.address != tt.now {
				t.Errorf("server is %+v after %v: %s", proxy, err, out)
			}
		})
	}
}
