package survey

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/conffiles"
	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/internal/diag"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
)

// A process is known to be the client of a local server if
//
//   - it is connected to it; or
//   - its command line, environment or configuration names the server's socket, or its port on the loopback address; or
//   - the socket lies in the spool directory that it works in, as Dovecot's do for Postfix; or
//   - it has loaded the client library of a database that listens at the default socket.
//
// The kernel does not remember who has closed a connection, so other clients that connect for each request stay unknown.

// A Tie leads from a client to a server of the same host.
type Tie struct {
	Client, Server int
	At             string // "port N", or a socket's name
}

// Local is what some processes of a host listen on and are connected to. It ignores the base system.
type Local struct {
	// Exposed has the processes with listeners, and says whether other hosts can reach one of those.
	Exposed map[int]bool

	servers     map[string][]int // by Tie.At
	connections []Tie
}

func portName(port uint16) string { return fmt.Sprint("port ", port) }

func socketName(path string) string { return strings.Replace(path, "/var/run/", "/run/", 1) }

// ReadLocal inspects the sockets of processes. published are the ports of containers by the PID of their init.
func ReadLocal(pids []int, published map[int][]Port) (*Local, error) {
	holders, err1 := socketHolders(pids)
	inet, err2 := hostSockets()
	local, err3 := unixsock.List()
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, err
	}
	l := &Local{Exposed: make(map[int]bool), servers: make(map[string][]int)}
	for pid, ports := range published {
		for _, p := range ports {
			l.listen(pid, p)
		}
	}
	l.addInet(inet, holders)
	l.addUnix(local, holders)
	return l, nil
}

// socketHolders returns the first holder of each socket, by inode.
func socketHolders(pids []int) (map[uint32]int, error) {
	holders := make(map[uint32]int)
	for _, pid := range pids {
		links, err := procfs.Process{PID: pid}.FDLinks()
		if procfs.UnlessGone(err) != nil && !errors.Is(err, os.ErrPermission) {
			return nil, fmt.Errorf("listing the sockets of process %d: %w", pid, err)
		} else if len(links) == 0 || basesystem.IsDaemon(pid) {
			continue
		}
		for _, link := range links {
			var inode uint32
			if n, _ := fmt.Sscanf(link.Target, "socket:[%d]", &inode); n == 1 {
				holders[inode] = cmp.Or(holders[inode], pid)
			}
		}
	}
	return holders, nil
}

func (l *Local) listen(pid int, p Port) {
	if !p.UDP || p.At.Port() < diag.FirstEphemeralPort {
		l.serve(pid, portName(p.At.Port()), !p.At.Addr().IsLoopback())
	}
}

func (l *Local) serve(pid int, at string, exposed bool) {
	if l.Exposed[pid] = l.Exposed[pid] || exposed; !slices.Contains(l.servers[at], pid) {
		l.servers[at] = append(l.servers[at], pid)
	}
}

func (l *Local) addInet(all []socket, holders map[uint32]int) {
	ends := make(map[[2]netip.AddrPort]int)
	for _, s := range all {
		if pid := holders[s.inode]; pid != 0 && s.listening {
			l.listen(pid, s.Port)
		} else if pid != 0 {
			ends[[2]netip.AddrPort{s.At, s.remote}] = pid
		}
	}
	for end, client := range ends {
		at := portName(end[1].Port())
		servers := l.servers[at]
		if peer := ends[[2]netip.AddrPort{end[1], end[0]}]; peer != 0 && servers != nil {
			servers = []int{peer}
		} else if !end[1].Addr().IsLoopback() {
			continue
		}
		for _, server := range servers {
			l.connections = append(l.connections, Tie{client, server, at})
		}
	}
}

func (l *Local) addUnix(all []unixsock.State, holders map[uint32]int) {
	for _, s := range all {
		switch pid, name := holders[s.Inode], socketName(strings.ReplaceAll(string(s.Name), "\x00", "@")); {
		case pid == 0 || name == "" || s.Type == unix.SOCK_DGRAM:
		case s.Status == unixsock.Listening:
			l.serve(pid, name, false)
		case holders[s.Peer] != 0:
			l.connections = append(l.connections, Tie{holders[s.Peer], pid, name})
		}
	}
}

// Ties returns those of some clients, sorted. They include the ties among the processes of one program.
func (l *Local) Ties(clients []int) (all []Tie, err error) {
	all = slices.DeleteFunc(slices.Clone(l.connections), func(t Tie) bool { return !slices.Contains(clients, t.Client) })
	read := make(map[string]bool)
	for _, pid := range clients {
		if len(l.servers) == 0 {
			break
		}
		named, err := l.namedBy(procfs.Process{PID: pid}, read)
		if procfs.UnlessGone(err) != nil && !errors.Is(err, os.ErrPermission) {
			return nil, fmt.Errorf("reading the configuration of process %d: %w", pid, err)
		}
		for _, at := range named {
			for _, server := range l.servers[at] {
				all = append(all, Tie{pid, server, at})
			}
		}
	}
	slices.SortFunc(all, func(a, b Tie) int { return cmp.Or(a.Client-b.Client, a.Server-b.Server, cmp.Compare(a.At, b.At)) })
	return slices.Compact(all), nil
}

var (
	loopbackPort = regexp.MustCompile(`(?:\blocalhost|\b127(?:\.\d+){3}\]?|\[::1\]):(\d+)`)
	textFile     = regexp.MustCompile(`(\.(conf|cfg|cnf|ini|toml|ya?ml|json|env|py|js|rb|pl|php|sh)|/Caddyfile)$`)
	// clientLibraries are by the name of the default socket.
	clientLibraries = map[string]*regexp.Regexp{
		".s.PGSQL.5432": regexp.MustCompile(`/libpq[-.]`),
		"mysqld.sock":   regexp.MustCompile(`/(libmariadb|libmysqlclient|mysqlnd)\.`),
	}
)

// namedBy returns the endpoints that a process refers to. read has the configurations that are known already.
func (l *Local) namedBy(p procfs.Process, read map[string]bool) (named []string, err error) {
	theirs, err1 := p.Link("ns/net")
	ours, err2 := os.Readlink("/proc/self/ns/net")
	cwd, err3 := p.Link("cwd")
	if err := cmp.Or(err1, err2, err3); err != nil || theirs != ours {
		return nil, err
	}
	text, err := settingsOf(p, read)
	for _, m := range loopbackPort.FindAllStringSubmatch(text, -1) {
		named = append(named, "port "+m[1])
	}
	for _, path := range conffiles.PathsIn(text) {
		named = append(named, socketName(path))
	}
	for at := range l.servers {
		if strings.HasPrefix(cwd, "/var/spool/") && strings.HasPrefix(at, cwd+"/") {
			named = append(named, at)
		} else if library := clientLibraries[filepath.Base(at)]; library != nil && err == nil {
			var mapped []byte
			if mapped, err = p.Read("maps"); library.Match(mapped) {
				named = append(named, at)
			}
		}
	}
	return named, err
}

// settingsOf returns the command line, environment and configuration of a process.
func settingsOf(p procfs.Process, read map[string]bool) (string, error) {
	arguments, err1 := p.Read("cmdline")
	environment, err2 := p.Read("environ")
	groups, err3 := p.Read("cgroup")
	status, err4 := p.Status()
	if err := cmp.Or(err1, err2, err3, err4); err != nil {
		return "", err
	}
	text := strings.ReplaceAll(string(arguments)+" "+string(environment), "\x00", " ")
	if len(status.NSPIDs) > 1 { // a container has other files
		return text, nil
	}
	given := conffiles.PathsIn(strings.ReplaceAll(string(arguments), "\x00", " "))
	service, _ := systemd.ServiceOf(systemd.Cgroup(groups))
	roots := conffiles.Roots(service, given)
	for _, path := range given {
		if textFile.MatchString(path) { // opening a data file could break a lease
			roots = append(roots, path)
		}
	}
	key := fmt.Sprint(service, roots)
	if service != "" && read[key] {
		return text, nil
	}
	read[key] = true
	files, err := conffiles.Read(roots...)
	return text + "\n" + files.Text(), err
}
