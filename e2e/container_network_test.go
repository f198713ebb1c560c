package e2e

import (
	"net/netip"
	"os"
	"strings"
)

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

// udpClient sends numbered datagrams to an echo server until the file $2 exists, and prints those without an answer.
const udpClient = `import os, socket, sys, threading, time
c = socket.socket(type=socket.SOCK_DGRAM); c.connect((sys.argv[1], 7000)); answered = set(); n = 0
def read():
    while True: answered.add(int(c.recv(64)))
threading.Thread(target=read, daemon=True).start()
print("ready", flush=True)
while not os.path.exists(sys.argv[2]):
    n += 1; c.send(b"%d" % n); time.sleep(0.005)
for _ in range(300):
    if len(answered) < n: time.sleep(0.1)
print("unanswered", sorted(set(range(1, n + 1)) - answered))`

// publishedUDP migrates an echo server at a published UDP port. The third move finds the container's address taken.
func publishedUDP(s site) {
	s.clean()
	address, stop := netip.MustParsePrefix("10.77.0.150/24"), s.t.TempDir()+"/stop"
	addAddress(s.ctx, s.t, address, "host-a")
	need(s.t, "cc")
	echo := s.t.TempDir() + "/echo"
	s.sh("host-a", "cc -static -o "+echo+" "+script(s.t, "udp_echo.c"))
	s.sh("host-a", runQuickly+"--name game -p 7000:7000/udp -v "+echo+":/echo:ro localhost/test /echo")
	s.await("host-a", "/run/rt exec game netstat -aun | grep :7000")
	client, err := bed.Start(s.ctx, "client", "/usr/bin/python3", "-c", udpClient, address.Addr().String(), stop, "$ASK")
	if err != nil {
		s.t.Fatal(err)
	}
	for i, to := range []string{"host-b", "host-a", "host-b", "host-a"} {
		if i == 2 {
			s.sh(to, runQuickly+"localhost/test sleep 1000")
		}
		s.move(to, "--container game --with-address "+address.Addr().String())
	}
	if err := os.WriteFile(stop, nil, 0o600); err != nil {
		s.t.Fatal(err)
	}
	if s.until("the client to end", func() bool { return !client.Alive() }); !strings.Contains(client.Output(), "unanswered []") {
		s.t.Errorf("the client says: %s", client.Output())
	}
}

// watchedImage follows a directory of the image with inotify.
func watchedImage(s site) {
	s.clean()
	s.sh("host-a", runQuickly+"--name watcher --network none localhost/test "+inotifywait+" -m -e create /data")
	s.await("host-a", "/run/rt logs watcher 2>&1 | grep established")
	for _, to := range []string{"host-b", "host-a"} {
		s.move(to, "--container watcher")
		s.sh(to, "/run/rt exec watcher touch /data/"+to)
		s.await(to, "/run/rt logs watcher | grep 'CREATE "+to+"'")
	}
}

// ipv6Connection keeps a connection between two containers over IPv6.
func ipv6Connection(s site) {
	s.sh("host-a", createShop+" --ipv6 --subnet 10.93.0.0/24 --subnet fd00:93::/64")
	s.startPair(pair{"--network shop --ip6 fd00:93::9", "--network shop", "fd00:93::9"})
	s.pairTours(pairNames)
}

const inotifywait = "/usr/bin/inotifywait"
