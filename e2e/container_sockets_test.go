package e2e

import (
	"path/filepath"
	"strings"
	"testing"
)

// TestContainerUnixSockets migrates the connections between the containers of a project, within a network namespace and across two.
func TestContainerUnixSockets(t *testing.T) {
	python, err := filepath.EvalSymlinks("/usr/bin/python3")
	if err != nil {
		need(t, "/usr/bin/python3")
	}
	s := stack{runtime: "docker", a: current}.lab(t, "/usr/bin/python3 /usr/lib/"+filepath.Base(python))
	const compose = "cd /srv/local/sockets; /run/rt compose "
	s.sh("host-a", "cp -r "+script(t, "sockets")+" /srv/local; "+compose+"up -d")
	converse := func(host string) {
		for _, client := range []string{"apart", "beside"} {
			s.until("messages of "+client, func() bool {
				if s.sh(host, compose+"ps -aq --status exited") != "" {
					t.Fatal(s.sh(host, compose+"logs -n 15"))
				}
				return strings.Count(s.sh(host, compose+"logs "+client), "round") > 40
			})
		}
	}
	converse("host-a")
	for _, to := range []string{"host-b", "host-a", "host-b"} {
		s.move(to, "--project sockets")
		converse(to)
	}
	s.sh("host-b", compose+"kill apart") // the server must see the end of its connections
	s.await("host-b", compose+"ps -a --status exited | grep server")
}
