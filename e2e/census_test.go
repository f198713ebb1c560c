package e2e

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// A stockServer is one of Debian's servers with its unmodified unit. Its scripts have the service address in $at.
type stockServer struct {
	name, packages string
	unit           string // as an operator names it; name if empty
	daemon         string // the unit that has the processes, if that is another
	partner        string // another unit of its package
	configure      string // runs on both hosts, and changes only what remote clients need
	prepare        string // runs on the source, once the server is up
	write          string // a client stores item $n; empty if the server keeps nothing
	read           string // a client fetches item $n, or is just served
	stored         string // in place of read, finds item $n on the server's host
	readsWrite     bool   // a read stores a missing item, and so must not be retried
	volatile       bool   // a restart forgets the items
	control        string // its control program, on the server's host
	dialogue       dialogue
	flags          string // that the refusal of its first migration adds, without their paths
}

func TestCensusNamed(t *testing.T)   { census(t, namedServers) }
func TestCensusPopular(t *testing.T) { census(t, popularServers) }

func packagesOf(servers []stockServer) (all []string) {
	for _, server := range servers {
		all = append(all, strings.Fields(server.packages)...)
	}
	return all
}

// addUser creates the account that clients log in to, without the files of earlier trials.
const addUser = "userdel -f ada || :; rm -rf /home/ada /var/mail/ada /srv/backup /srv/syslog /srv/tftp/*; useradd -m -u 2000 -s /bin/sh ada; echo ada:secret | chpasswd"

func census(t *testing.T, servers []stockServer) {
	t.Helper()
	s := servicesLab(t, packagesOf(servers)...)
	for _, server := range servers {
		s.run(server.name, func(s site) {
			server.unit = cmp.Or(server.unit, server.name)
			server.daemon = cmp.Or(server.daemon, server.unit)
			(&trial{site: s, stockServer: server, host: "host-a"}).thereAndBack()
		})
	}
}

// A trial follows one server.
type trial struct {
	site
	stockServer
	host        string
	first, next int // the items that it must have
}

func (r *trial) script(n int, text string) string {
	return fmt.Sprintf("export at=%v n=%d no_proxy='*' HOME=/root; exec timeout 120 sh -ec %s", alongFault.Addr(), n, migrate.ShellQuote(text))
}

func (r *trial) units() string { return r.unit + " " + r.daemon + " " + r.partner }

func (r *trial) thereAndBack() {
	defer r.remove()
	r.await("host-c", "migratectl address add --host host-a "+alongFault.String()) // an earlier removal takes a moment
	r.onBoth(r.script(0, addUser+"\n"+r.configure))
	r.onBoth("[ ! -e /etc/init.d/" + r.unit + " ] || update-rc.d " + r.unit + " defaults; systemctl enable " + r.unit + "; systemctl start " + r.units())
	r.await("host-b", r.script(0, r.control))
	r.sh("host-b", "systemctl disable "+r.unit+"; systemctl stop "+r.units()+"; systemctl reset-failed")
	r.await("host-a", r.script(0, r.control))
	r.sh("host-a", r.script(0, r.prepare))
	r.verify("the start")
	for _, flags := range []string{r.flags, regexp.MustCompile(`--with`).FindString(r.flags)} {
		client := r.connect(r.script(0, r.dialogue.command), r.dialogue)
		r.moveAsPrinted(flags)
		client.finish()
		r.verify("the migration")
		if r.sh(r.host, "systemctl show -P CanReload "+r.daemon) == "yes" {
			r.sh(r.host, "systemctl reload "+r.unit)
			r.verify("a reload")
		}
		if r.sh(r.host, "systemctl restart "+r.unit); r.volatile {
			r.first = r.next
		}
		r.verify("a restart")
	}
}

func (r *trial) remove() {
	for _, name := range bothHosts {
		if r.t.Failed() {
			r.t.Logf("the journal of %s:\n%s", name, r.sh(name, "journalctl --no-pager -o cat -n 12 -u "+r.daemon))
		}
		r.sh(name, "systemctl disable "+r.unit+"; systemctl stop "+r.units()+"; systemctl reset-failed")
	}
	r.sh("host-c", "migratectl address rm "+alongFault.Addr().String())
}

// verify checks the control program, a new write and all earlier ones, and that one copy runs.
func (r *trial) verify(event string) {
	r.t.Helper()
	defer func() {
		if r.t.Failed() {
			r.t.Fatalf("%s does not work on %s after %s", r.name, r.host, event)
		}
	}()
	r.await(r.host, r.script(0, "test $(systemctl show -P ActiveState "+r.daemon+") = active; "+r.control))
	r.await("host-c", r.script(r.next, r.write))
	if r.write == "" {
		r.first = r.next
	}
	reader := "host-c"
	if r.stored != "" {
		reader = r.host
	}
	if all := r.script(0, fmt.Sprintf("for n in $(seq %d %d); do %s; done", r.first, r.next, cmp.Or(r.stored, r.read))); r.readsWrite {
		r.sh(reader, all)
	} else {
		r.await(reader, all)
	}
	r.next++
	r.activeOn(r.host, strings.Fields(r.daemon+" "+r.partner)...)
}

// pin stands among the flags for the command that pins the host name.
const pin = "pin"

// othersData matches the flags that leave the data of other servers, which depend on those that have run.
var othersData = regexp.MustCompile(`--leave-directory /var/(lib|spool|cache)/\S+`)

var addedFlag = regexp.MustCompile(`--accept \S+|--[a-z-]+`)

// moveAsPrinted runs the manual's command and, if that is refused, the one with which the refusal ends.
func (r *trial) moveAsPrinted(wantFlags string) {
	r.t.Helper()
	first := fmt.Sprintf("migratectl move --unit %s --from %s --to %s --with-address %v --transfer-boot", r.unit, r.host, opposite(r.host), alongFault.Addr())
	out, err := r.exec("host-c", first)
	added, printed := strings.CutPrefix(strings.TrimSpace(out[strings.LastIndex(out, "\n")+1:]), first)
	var needed []string
	if !printed {
		added = ""
	} else if err != nil {
		r.t.Log(out)
		for _, m := range regexp.MustCompile("run on both hosts `([^`]+)`").FindAllStringSubmatch(out, -1) {
			r.onBoth(m[1])
			needed = append(needed, pin)
		}
		out, err = r.exec("host-c", first+added)
	}
	if err != nil {
		r.t.Fatalf("%s%s:\n%s", first, added, out)
	}
	r.t.Log(strings.Join(regexp.MustCompile(`(?m)^(Moved|warning).*`).FindAllString(out, -1), "\n"))
	r.host = opposite(r.host)
	if got := strings.Join(slices.Compact(slices.Sorted(slices.Values(append(needed, addedFlag.FindAllString(othersData.ReplaceAllString(added, ""), -1)...)))), " "); got != wantFlags {
		to := r.host
		r.t.Cleanup(func() { r.t.Errorf("the move to %s needed the flags %q, want %q", to, added, wantFlags) })
	}
}

// TestCensusTable keeps the manual's table equal to the census.
func TestCensusTable(t *testing.T) {
	var rows []string
	var pinned int
	for _, server := range slices.Concat(namedServers, popularServers) {
		flags, pins := strings.CutSuffix(server.flags, " "+pin)
		if flags = strings.Replace("`"+flags+"`", "``", "Nothing: the first command migrates it", 1); pins {
			flags, pinned = flags+", pin", pinned+1
		}
		rows = append(rows, fmt.Sprintf("| %s | `%s` | %s |\n", server.name, cmp.Or(server.unit, server.name), flags))
	}
	slices.Sort(rows)
	want := fmt.Sprintf("| Server | Unit | What the refusal adds |\n| --- | --- | --- |\n%s\n%d of %d migrate with at most two commands.\n", strings.Join(rows, ""), len(rows)-pinned, len(rows))
	if page, err := os.ReadFile("../docs/census.md"); !strings.Contains(string(page), want) {
		t.Errorf("docs/census.md (%v) must have:\n%s", err, want)
	}
	if 10*pinned > len(rows) {
		t.Error("fewer than nine of ten do")
	}
}
