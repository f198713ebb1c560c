package examine

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/doctor"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// mustSay wants a check for each regular expression, which is of its verdict and detail, and a fix in each that is not OK.
func mustSay(t *testing.T, checks []doctor.Check, want ...string) {
	t.Helper()
	if !slices.EqualFunc(checks, want, func(c doctor.Check, want string) bool {
		return regexp.MustCompile("^"+want).MatchString(fmt.Sprint(c.Verdict, " ", c.Detail)) && (c.Fix == "") == (c.Verdict == doctor.OK)
	}) {
		t.Errorf("it finds %+v\ninstead of %q", checks, want)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func write(t *testing.T, path, content string) string {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600)); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestCertificates(t *testing.T) {
	const day = 24 * time.Hour
	dir, now := t.TempDir(), time.Now()
	of := func(name string, lives ...time.Duration) string {
		var content []byte
		for _, life := range lives {
			content = append(content, must(trust.NewAuthority("test", life)).CertificatePEM()...)
		}
		return write(t, filepath.Join(dir, name), string(content))
	}
	year := of("year", 365*day)
	mustSay(t, Certificates(now.Add(day), year, "", year), "ok .*/year is valid until")
	mustSay(t, Certificates(now.Add(340*day), year), "warning .* expires on")
	mustSay(t, Certificates(now.Add(367*day), year), "failure .* expired on")
	mustSay(t, Certificates(now.Add(-2*day), year), "failure .* is not valid before")
	mustSay(t, Certificates(now.Add(day), of("short-lived", 7*day)), "ok")
	mustSay(t, Certificates(now.Add(2*day), of("being replaced", day, 365*day, day)), "ok")
	mustSay(t, Certificates(now, of("empty"), dir+"/none"), "failure .* contains no certificate", "failure .*no such file")
}

func TestPorts(t *testing.T) {
	self := filepath.Base(must(os.Executable()))
	at := func(address net.Addr) doctor.Port {
		return doctor.Port{Setting: "port", Address: netip.AddrPortFrom(netip.MustParseAddr("127.9.8.7"), netip.MustParseAddrPort(address.String()).Port()), UDP: true}
	}
	check := func(program string, p doctor.Port, wantPID int, want string) {
		t.Helper()
		checks, pid := ports(program, []doctor.Port{p})
		if mustSay(t, checks, want); pid != wantPID {
			t.Errorf("%s is process %d, not %d", program, pid, wantPID)
		}
	}
	taken := fmt.Sprintf(`failure other needs 127.9.8.7:\d+, which is in use by process %d \(%s\)`, os.Getpid(), self)
	for _, address := range []string{"127.9.8.7:0", ":0"} {
		tcp := must(net.Listen("tcp", address))
		defer tcp.Close()
		p := at(tcp.Addr())
		p.UDP = false
		check(self, p, os.Getpid(), "ok .* is listening")
		check("other", p, 0, taken)
		mustSay(t, seeds(t.Context(), []string{p.Address.String()}), "ok")
	}
	udp := must(net.ListenPacket("udp", "127.9.8.7:0"))
	defer udp.Close()
	check("other", at(udp.LocalAddr()), 0, "failure other needs")
	check("other", doctor.Port{Address: netip.MustParseAddrPort("127.9.8.7:0")}, 0, "warning other is not running")
	check("other", doctor.Port{Address: netip.MustParseAddrPort("[2001:db8::9]:1")}, 0, "failure other cannot listen")
	mustSay(t, seeds(t.Context(), []string{"127.9.8.7:0"}), "warning cannot reach gossip at 127.9.8.7:0")
}

func TestRights(t *testing.T) {
	examine := func(lacks uint64, more string, files, pids int) []doctor.Check {
		root := t.TempDir()
		write(t, root+"/7/status", fmt.Sprintf("Name:\tmigrate-agent\nCapEff:\t%016x\n%s", (1<<41-1)&^lacks, more))
		write(t, root+"/7/limits", fmt.Sprintf("Limit  Soft Limit  Hard Limit  Units\nMax open files            %d                 1048576              files     \n", files))
		write(t, root+"/sys/kernel/pid_max", fmt.Sprintln(pids))
		return agentProcess(root, 7)
	}
	mustSay(t, examine(1<<unix.CAP_SYS_MODULE, "NoNewPrivs:\t0\nSeccomp:\t0\n", 1<<20, 1<<22), "ok the agent has all", "ok the agent may open 1048576")
	mustSay(t, examine(1<<unix.CAP_SYS_RESOURCE, "NoNewPrivs:\t1\nSeccomp:\t2\nSeccomp_filters:\t1\n", 1024, 32768),
		"warning the agent lacks CAP_SYS_RESOURCE:", "warning .* NoNewPrivs", "warning .* Seccomp", "warning .* 1024 files", "warning kernel.pid_max is 32768")
	mustSay(t, examine(1<<unix.CAP_SYS_PTRACE|1<<unix.CAP_BPF, "", 1<<20, 1<<22), "failure the agent lacks CAP_SYS_PTRACE, CAP_BPF$", "ok")
	mustSay(t, agentProcess(t.TempDir(), 7), "warning inspecting the agent")
}

func TestCapabilitiesAreThoseOfTheUnit(t *testing.T) {
	var names []string
	for _, c := range capabilities {
		names = append(names, c.name)
	}
	want := regexp.MustCompile(`CAP_\w+`).FindAllString(string(must(os.ReadFile("../../deploy/migrate-agent-capabilities.conf"))), -1)
	if !slices.Equal(names, want) {
		t.Errorf("%v instead of %v", names, want)
	}
}

func TestRoom(t *testing.T) {
	mustSay(t, room([]string{"", "/proc/not/made/yet", "/dev/null/dir"}), "failure /dev/null/dir: not a directory")
}

func TestClock(t *testing.T) {
	mustSay(t, []doctor.Check{clock(unix.TIME_OK, nil), clock(unix.TIME_INS, nil), clock(unix.TIME_ERROR, nil), clock(-1, unix.EPERM)},
		"ok", "ok", "warning the clock is not", "warning cannot determine whether")
	for ahead, want := range map[time.Duration]string{0: "ok", time.Hour: "warning .* behind", -time.Hour: "warning .* ahead"} {
		socket := filepath.Join(t.TempDir(), "s")
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Date", time.Now().Add(ahead).UTC().Format(http.TimeFormat))
			if r.URL.Path != "/v1/status" {
				w.WriteHeader(http.StatusInternalServerError)
			}
			fmt.Fprint(w, `{"name": "one"}`)
		})}
		go server.Serve(must(net.Listen("unix", socket)))
		mustSay(t, Cluster(t.Context(), must(api.NewClient(api.Config{Socket: socket}))), want, "failure one responds, but no leader is available")
		server.Close()
	}
}

func TestMembers(t *testing.T) {
	status := api.Status{Name: "one", Leader: "one", Version: "v2", Servers: []api.Server{{Name: "one", Voter: true, Status: "alive"}, {Name: "removed", Status: "left"}}}
	hosts := []migrate.Host{{Name: "a", Status: "alive", Kernel: "6", Agent: "v2"}, {Name: "retired", Status: "left"}}
	mustSay(t, members(status, hosts), "ok leader: one")
	status.Servers = append(status.Servers, api.Server{Name: "two", Voter: true, Status: "dead"})
	hosts = append(hosts, migrate.Host{Name: "b", Status: "dead"}, migrate.Host{Name: "c", Status: "alive"})
	for name := range strings.FieldsSeq("d e f g h i j") {
		hosts = append(hosts, migrate.Host{Name: name, Status: "alive", Kernel: "6", Agent: "v1"})
	}
	mustSay(t, members(status, hosts), "ok", "warning unavailable coordinators: two$", "warning dead agents: b$", "warning .*not responding: c$",
		"warning versions differ: v1 on d, e, f, g, h and 2 more, v2 on coordinator one, a$")
}
