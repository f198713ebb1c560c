package e2e

// echoServer starts a TCP echo server on host-c, port 7000, until the test ends.
func (s site) echoServer() {
	pid := s.sh("host-c", "setsid busybox nc -ll -p 7000 -e cat </dev/null >/dev/null 2>&1 & echo $!")
	s.t.Cleanup(func() { s.sh("host-c", "kill "+pid) })
	s.await("host-c", "ss -Hltn sport 7000 | grep .")
}

// chatter sends consecutive numbers to an echo server, given as "HOST PORT", and writes the answers to /tmp/answers.
func chatter(server string) string {
	return "sh -c 'while echo $((i+=1)); do usleep 2000; done | nc " + server + " >/tmp/answers; sleep 1000'"
}

// chatters checks that a chatter has had every answer, and gets more.
func (s site) chatters(host, container string) {
	s.t.Helper()
	exec := "/run/rt exec " + container
	s.await(host, exec+" test -s /tmp/answers")
	s.await(host, "test $("+exec+" grep -c . /tmp/answers) -gt $(("+s.sh(host, exec+" grep -c . /tmp/answers")+" + 100))")
	s.sh(host, exec+` sh -c 'head -n -1 /tmp/answers | awk "\$1 != NR { print NR, \$0; exit 1 }"'`)
}

// outgoingConnection migrates a busy connection through the runtime's source NAT and firewall rules.
func outgoingConnection(s site) {
	s.echoServer()
	defer s.exec("host-a", "/run/rt rm -f client") //nolint:errcheck // only one host has it
	defer s.exec("host-b", "/run/rt rm -f client") //nolint:errcheck // only one host has it
	s.sh("host-a", runImage+"--name client --stop-timeout 0 localhost/test "+chatter("10.77.0.3 7000"))
	s.chatters("host-a", "client")
	for _, to := range []string{"host-b", "host-a", "host-b", "host-a"} {
		s.move(to, "--container client")
		s.chatters(to, "client")
	}
}
