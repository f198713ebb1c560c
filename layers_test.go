// Package pagurus_test holds the tree to the rules of ARCHITECTURE.md: who may
// import whom, and where what is dangerous may stand.
package pagurus_test

import (
	"encoding/json"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/pagurus-project/pagurus/"

// A layer says which packages of the project the packages of a pattern may
// import. A pattern is a package, or a package and all below it ("x/...").
type layer struct {
	pattern string
	may     []string
}

// Of several layers that a package fits, the first counts.
var layers = []layer{
	{"internal/...", nil}, // imports only itself; all may import it

	// Deprecated forwarders.
	{"migrate/procfs", []string{"migrate/internal/kernel/kstate"}},
	{"tcprepair/kernel", nil},
	{"coordinator/logline", []string{"cluster/logline"}},
	{"coordinator/member/...", []string{"cluster/member/...", "trust"}},
	{"e2e/lab/...", []string{"lab/..."}},

	// Libraries on their own, and the test twins beside them.
	{"migrate", nil},
	{"migrate/internal/format/delta", nil},
	{"migrate/image", []string{"migrate/internal/format/delta", "tcprepair", "tcprepair/inet", "tcprepair/packet", "tcprepair/raw", "tcprepair/udp"}}, // whose sockets are plain data
	{"pageserver", nil},
	{"pageserver/...", []string{"pageserver"}},
	{"parasite", nil},
	{"parasite/...", []string{"parasite"}},
	{"tcprepair", []string{"tcprepair/inet"}},
	{"tcprepair/inet", nil},
	{"tcprepair/forward", []string{"tcprepair", "tcprepair/hold", "tcprepair/inet"}},
	{"tcprepair/...", []string{"tcprepair", "tcprepair/inet", "tcprepair/sockdiag"}},
	{"trust", nil},
	{"proto/...", []string{"migrate", "proto/internal/..."}},
	{"doctor", nil},
	{"doctor/examine", []string{"coordinator/api", "doctor", "migrate", "trust"}},
	{"doctor/bundle", []string{"migrate"}},
	{"cmd/internal/scope", []string{"migrate/freezer", "parasite"}},
	{"cmd/internal/setup", []string{"cluster/join", "cmd/internal/localagent", "coordinator/api", "trust"}},
	{"cmd/internal/...", nil},

	// The engine. Its halves meet over the wire alone.
	{"migrate/freezer", nil},
	{"migrate/hostnet", []string{"migrate/image", "tcprepair", "tcprepair/forward", "tcprepair/hold"}},
	{"migrate/vdso", nil},
	{"migrate/internal/kernel/restart", nil},
	{"migrate/internal/kernel/cpu", []string{"migrate/image"}},
	{"migrate/internal/kernel/lease", nil},
	{"migrate/internal/kernel/marks", nil},
	{"migrate/internal/kernel/kstate", []string{"migrate/image"}},
	{"migrate/internal/format/persist", nil},
	{"migrate/unixsock", nil},
	{"migrate/inotify", []string{"migrate/image"}},
	{"migrate/wire", []string{"migrate/image", "migrate/internal/format/delta", "pageserver"}},
	{"migrate/dirty", []string{"migrate/image", "pageserver"}},
	{"migrate/cgroup", nil},
	{"migrate/rights", []string{"migrate", "migrate/image", "tcprepair", "tcprepair/inet", "tcprepair/udp"}},
	{"migrate/internal/storage/datadir", []string{"migrate/image"}},
	{"migrate/internal/storage/extent", nil},
	{"migrate/internal/storage/sharedfs", nil},
	{"migrate/internal/storage/fsmeta", []string{"migrate/image", "migrate/internal/kernel/lease"}},
	{"migrate/internal/storage/stale", []string{"migrate/internal/storage/fsmeta"}},
	{"migrate/internal/storage/writetrack", []string{"migrate/internal/storage/extent"}},
	{"migrate/internal/storage/replace", []string{"migrate/image", "migrate/internal/storage/fsmeta", "migrate/internal/storage/sharedfs", "migrate/internal/storage/stale"}},
	{"migrate/internal/storage/mirror", []string{
		"migrate/image", "migrate/internal/storage/datadir", "migrate/internal/storage/extent", "migrate/internal/storage/fsmeta",
		"migrate/internal/storage/sharedfs", "migrate/internal/storage/writetrack", "pageserver",
	}},

	{"migrate/internal/network/tuntap", []string{"migrate/image"}},

	// Kinds of kernel state, from the bottom up.
	{"migrate/internal/kind", kinds()},
	{"migrate/internal/state/ns", kinds("kind")},
	{"migrate/internal/storage/stage", kinds("kind")},
	{"migrate/internal/memory/dovecot", []string{"migrate/image"}},
	{"migrate/internal/memory/sqlite", []string{"migrate/image"}},
	{"migrate/internal/state/file", kinds("kind", "memory/sqlite", "state/ns", "storage/stage")},
	{"migrate/internal/state/ipc", kinds("kind", "state/file")},
	{"migrate/internal/state/mm", kinds("kind", "storage/stage", "state/file", "state/ipc")},
	{"migrate/internal/state/task", kinds("kind", "state/ns", "storage/stage", "state/file", "state/mm")},
	{"migrate/internal/state/anon", kinds("kind", "state/ns", "state/file", "state/task")},
	{"migrate/internal/state/uring", append(kinds("kind", "state/mm", "state/anon"), "migrate/internal/memory/addrset")},
	{"migrate/internal/state/stdio", kinds("kind", "state/file", "state/task")},
	{"migrate/internal/state/afunix", kinds("kind", "storage/stage", "state/file", "state/task")},
	{"migrate/internal/state/netsock", kinds("kind", "network/tuntap", "state/file", "state/afunix")},
	{"migrate/internal/lifecycle", kinds("kind", "state/ns", "storage/stage", "state/file", "state/ipc", "state/mm", "state/task", "state/anon", "state/uring", "state/stdio", "state/afunix", "state/netsock")},
	{"migrate/internal/kind/kindtest", []string{"migrate", "migrate/image", "migrate/internal/kind", "tcprepair/..."}},
	{"migrate/resource", engine},

	{"migrate/internal/memory/addrset", []string{"migrate/image"}},
	{"migrate/internal/process/supervisor", []string{"migrate", "migrate/internal/kernel/lease"}},
	{"migrate/internal/process/tracee", []string{"migrate/dirty", "migrate/image", "parasite"}},
	{"migrate/internal/memory/uffd", []string{"migrate/image"}},
	{"migrate/internal/memory/postcopy", []string{"migrate", "migrate/freezer", "migrate/image", "migrate/internal/memory/addrset", "migrate/internal/memory/uffd", "pageserver", "parasite"}},
	{"migrate/internal/memory/precopy", []string{"migrate/dirty", "migrate/image", "migrate/internal/...", "migrate/wire", "pageserver"}},
	{"migrate/checkpoint", []string{"migrate"}},
	{"migrate/checkpoint/standin", []string{"migrate/checkpoint", "migrate/image", "migrate/wire", "pageserver"}},
	{"migrate/internal/format/undo", engine},
	{"migrate/internal/network/traffic", engine},
	{"migrate/source", engine},
	{"migrate/target", engine},

	// What the daemons share.
	{"cluster/join", []string{"migrate", "trust"}},
	{"cluster/logline", nil},
	{"cluster/member/...", []string{"cluster/logline", "cluster/member", "proto/migrate/...", "trust"}},

	// The daemons.
	{"agent/internal/engine", agentParts()},
	{"agent/internal/engine/...", agentParts("engine", "engine/local", "network/podnet")},
	{"agent/internal/session", agentParts("daemon", "engine", "journal", "network")}, // no implementation of the engine
	{"agent/internal/network/...", agentParts("daemon", "journal", "network/...")},
	{"agent/internal/inventory/survey", agentParts()},
	{"agent/internal/inventory", agentParts("engine", "inventory/survey", "workload", "workload/command")},
	{"agent/internal/rpc", agentParts("engine", "inventory", "network", "session")},
	{"agent/internal/workload", agentParts("engine/...", "inventory/survey", "network/nat", "workload/...")},
	// Only package workload imports a container manager. Container managers ask systemd about their supervisors.
	{"agent/internal/workload/...", agentParts("engine", "inventory/survey", "network/podnet", "workload/command", "workload/container", "workload/oci", "workload/sandbox", "workload/settings", "workload/storage", "workload/systemd")},
	{"agent/internal/...", agentParts("daemon")},
	{"agent", append(agentParts("..."), "doctor")},
	{"agent/...", agentParts()},
	{"coordinator/api", []string{"migrate", "trust"}}, // what a client needs: no raft, no gRPC
	{"coordinator/clustertest/agenttest", []string{"migrate", "migrate/checkpoint", "proto/...", "trust"}}, // an agent's twin
	{"coordinator/...", []string{"cluster/...", "coordinator/...", "migrate", "migrate/checkpoint", "proto/...", "trust"}},
	{"cmd/migrate-agent", []string{"agent", "cmd/internal/...", "cluster/logline", "doctor", "migrate/...", "trust"}},
	{"cmd/migrate-coordinator", []string{"cmd/internal/...", "coordinator", "cluster/logline", "doctor", "trust"}},
	{"cmd/migratectl", []string{"cluster/join", "cmd/internal/...", "coordinator/api", "doctor/...", "lab", "lab/kubelab", "migrate", "migrate/checkpoint", "migrate/image", "trust"}},
	{"deploy/image", nil},
	{"examples/...", []string{"coordinator/api", "migrate", "trust"}}, // what anybody has

	// The lab, which starts the daemons as programs, and what is tested in it.
	{"lab/...", []string{"coordinator/api", "lab/...", "migrate", "trust"}},
	{"e2e/...", []string{"coordinator/api", "e2e/...", "lab/...", "migrate", "trust"}},
}

// kinds allows the named kind packages and the libraries below all kinds.
func kinds(names ...string) []string {
	may := []string{
		"migrate", "migrate/cgroup", "migrate/hostnet", "migrate/image", "migrate/inotify", "migrate/internal/kernel/cpu", "migrate/internal/storage/datadir", "migrate/internal/format/delta",
		"migrate/internal/storage/fsmeta", "migrate/internal/kernel/kstate", "migrate/internal/kernel/lease", "migrate/internal/kernel/marks", "migrate/internal/storage/mirror", "migrate/internal/format/persist",
		"migrate/internal/storage/replace", "migrate/internal/kernel/restart", "migrate/internal/storage/sharedfs", "migrate/internal/storage/stale", "migrate/rights",
		"migrate/unixsock", "migrate/vdso", "parasite", "tcprepair", "tcprepair/acceptqueue", "tcprepair/forward", "tcprepair/inet",
		"tcprepair/orphan", "tcprepair/packet", "tcprepair/raw", "tcprepair/sockdiag", "tcprepair/udp",
	}
	for _, name := range names {
		may = append(may, "migrate/internal/"+name)
	}
	return may
}

// agentParts allows the named packages of agent/internal, and what all of the agent may import.
func agentParts(names ...string) []string {
	may := []string{
		"agent/address", "agent/hook", "agent/internal/conffiles", "agent/internal/convert", "agent/load", "agent/relay", "agent/resumable", "cluster/logline", "cluster/member",
		"migrate/...", "pageserver", "parasite", "proto/migrate/...", "tcprepair", "tcprepair/forward", "tcprepair/hold", "tcprepair/inet", "trust",
	}
	for _, name := range names {
		may = append(may, "agent/internal/"+name)
	}
	return may
}

var engine = []string{
	"migrate", "migrate/cgroup", "migrate/dirty", "migrate/freezer", "migrate/hostnet", "migrate/image", "migrate/internal/...", "migrate/rights",
	"migrate/vdso", "migrate/wire", "pageserver", "parasite", "tcprepair", "tcprepair/acceptqueue", "tcprepair/forward", "tcprepair/hold", "tcprepair/inet", "tcprepair/orphan", "tcprepair/timewait", "tcprepair/udp",
}

// reserved are packages from elsewhere that only some layers know.
var reserved = []layer{
	{"google.golang.org/grpc/...", []string{"agent/...", "cluster/member/...", "cmd/...", "coordinator/...", "proto/..."}},
	{"google.golang.org/protobuf/...", []string{"agent/...", "cluster/member/...", "cmd/...", "coordinator/...", "proto/..."}},
	{"github.com/hashicorp/raft/...", []string{"coordinator/..."}},
	{"github.com/hashicorp/raft-boltdb/...", []string{"coordinator/..."}},
	{"github.com/hashicorp/memberlist/...", []string{"cluster/member"}},
	// Commands read flags; what the lab runs in its hosts are commands too.
	{"github.com/spf13/cobra/...", []string{"cmd/...", "internal/manual"}},
	{"flag", []string{"cmd/...", "coordinator/balance/sim", "e2e/bench", "e2e/workload/...", "internal/testenv/gotest"}},
	// Libraries return, daemons log.
	{"log/...", []string{"agent/...", "cluster/...", "lab/...", "cmd/...", "coordinator/...", "e2e/...", "examples/..."}},
	// The rest needs no system calls of its own.
	{"golang.org/x/sys/unix", []string{
		"agent/...", "cmd/...", "doctor/examine", "e2e/...", "internal/...", "lab/...", "migrate/hostnet", "migrate/cgroup", "migrate/dirty", "migrate/freezer", "migrate/inotify", "migrate/internal/...",
		"migrate/resource", "migrate/rights", "migrate/source", "migrate/target", "migrate/unixsock", "migrate/vdso", "parasite/...", "tcprepair/...",
	}},
}

// fits reports whether the pattern is of this package.
func fits(pattern, path string) bool {
	if parent, ok := strings.CutSuffix(pattern, "/..."); ok {
		return path == parent || strings.HasPrefix(path, parent+"/")
	}
	return path == pattern
}

func anyFits(patterns []string, path string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool { return fits(p, path) })
}

// A pkg is what go list says of a package.
type pkg struct {
	ImportPath string
	Doc        string
	Imports    []string
	CgoFiles   []string
	GoFiles    []string
}

// list runs go list with these arguments, the environment changed by env.
// Whether the packages build is not asked.
func list(t *testing.T, env []string, args ...string) []pkg {
	t.Helper()
	cmd := exec.Command("go", append([]string{"list", "-e", "-json=ImportPath,Doc,Imports,CgoFiles,GoFiles"}, args...)...)
	cmd.Env = append(os.Environ(), env...)
	var problem strings.Builder
	cmd.Stderr = &problem
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd.Args, err, problem.String())
	}
	var all []pkg
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
}

func TestLayers(t *testing.T) {
	for _, p := range list(t, nil, "./...") {
		path := strings.TrimPrefix(p.ImportPath, module)
		if len(p.GoFiles)+len(p.CgoFiles) == 0 {
			continue // only tests
		}
		i := slices.IndexFunc(layers, func(l layer) bool { return fits(l.pattern, path) })
		if i < 0 {
			t.Errorf("%s has no place in the layers: give it one in this test and in ARCHITECTURE.md", path)
			continue
		}
		for _, imported := range p.Imports {
			if own, ok := strings.CutPrefix(imported, module); ok {
				if !anyFits(layers[i].may, own) && !fits("internal/...", own) {
					t.Errorf("%s imports %s; as %q it may import %q", path, own, layers[i].pattern, layers[i].may)
				}
				continue
			}
			for _, r := range reserved {
				if fits(r.pattern, imported) && !anyFits(r.may, path) {
					t.Errorf("%s imports %s, which is for %q", path, imported, r.may)
				}
			}
		}
		if len(p.CgoFiles) > 0 {
			t.Errorf("%s needs cgo in %q", path, p.CgoFiles)
		}
		if p.Doc == "" && !fits("proto/...", path) {
			t.Errorf("%s has no documentation: its doc.go says what it owns and who may call it", path)
		}
	}
}

// A layer that no package is in, or that names one which is gone, is a rule
// about nothing.
func TestLayersAreOfThisTree(t *testing.T) {
	var paths []string
	for _, p := range list(t, nil, "./...") {
		paths = append(paths, strings.TrimPrefix(p.ImportPath, module))
	}
	for _, l := range slices.Concat(layers, reserved) {
		patterns := l.may
		if slices.ContainsFunc(layers, func(o layer) bool { return o.pattern == l.pattern }) {
			patterns = append([]string{l.pattern}, l.may...)
		}
		for _, pattern := range patterns {
			if fits("tcprepair/...", strings.TrimSuffix(pattern, "/...")) {
				continue // comes with the migration of connections
			}
			if !slices.ContainsFunc(paths, func(path string) bool { return fits(pattern, path) }) {
				t.Errorf("the layers name %s, which is not there", pattern)
			}
		}
	}
}

// The coordinator, its clients and the libraries that it stands on build where
// there is no Linux.
func TestCoordinatorNeedsNoLinux(t *testing.T) {
	for _, system := range []string{"darwin", "windows"} {
		for _, p := range list(t, []string{"GOOS=" + system, "CGO_ENABLED=0"}, "-deps", "./coordinator", "./coordinator/api", "./cmd/migrate-coordinator") {
			if own, ok := strings.CutPrefix(p.ImportPath, module); ok && len(p.GoFiles) == 0 {
				t.Errorf("%s has nothing to build on %s", own, system)
			}
		}
	}
}

// sources calls f with each Go file of the tree that people write.
func sources(t *testing.T, f func(name string, fset *token.FileSet, file *ast.File)) {
	t.Helper()
	err := filepath.WalkDir(".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && (d.Name() == "testdata" || d.Name() == "bin" || d.Name()[0] == '.'):
			return filepath.SkipDir
		case d.IsDir() || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, ".pb.go"):
			return nil
		}
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		f(name, fset, file)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// uses lists what a file uses of the package imported from a path, with the
// places.
func uses(fset *token.FileSet, file *ast.File, path string) map[string]token.Position {
	local := ""
	for _, imported := range file.Imports {
		if p, err := strconv.Unquote(imported.Path.Value); err == nil && p == path {
			local = path[strings.LastIndexByte(path, '/')+1:]
			if imported.Name != nil {
				local = imported.Name.Name
			}
		}
	}
	found := make(map[string]token.Position)
	ast.Inspect(file, func(n ast.Node) bool {
		if s, ok := n.(*ast.SelectorExpr); ok && local != "" {
			if x, ok := s.X.(*ast.Ident); ok && x.Name == local {
				found[s.Sel.Name] = fset.Position(s.Pos())
			}
		}
		return true
	})
	return found
}

// unsafeToo are files with a single such pointer, each where a system call takes
// the address of what stands beside it.
var unsafeToo = []string{
	"parasite/batch_linux.go",
	"parasite/parasitetest/confined.go",
	"parasite/rseq_linux.go",
	"parasite/thread_linux.go",
}

// Pointers that the compiler does not check stand in files that say so by their
// name; sizes and offsets are only numbers.
func TestUnsafeStandsInItsFiles(t *testing.T) {
	checked := 0
	sources(t, func(name string, fset *token.FileSet, file *ast.File) {
		for what, where := range uses(fset, file, "unsafe") {
			base := filepath.Base(name)
			switch {
			case what == "Sizeof" || what == "Offsetof" || what == "Alignof":
			case strings.HasSuffix(base, "_test.go"):
			case strings.Contains(base, "unsafe") || slices.Contains(unsafeToo, filepath.ToSlash(name)):
				checked++
			default:
				t.Errorf("%s: unsafe.%s outside of a file *_unsafe*.go", where, what)
			}
		}
	})
	if checked == 0 {
		t.Error("no file was found that uses unsafe at all")
	}
}

// Only commands end the program.
func TestOnlyCommandsExit(t *testing.T) {
	checked := 0
	sources(t, func(name string, fset *token.FileSet, file *ast.File) {
		if strings.HasSuffix(name, "_test.go") {
			return
		}
		if where, ok := uses(fset, file, "os")["Exit"]; ok {
			checked++
			if dir := filepath.ToSlash(filepath.Dir(name)); file.Name.Name != "main" && !anyFits(exits, dir) {
				t.Errorf("%s: os.Exit outside of a command", where)
			}
		}
	})
	if checked == 0 {
		t.Error("no file was found that exits")
	}
}

// exits are packages that are the body of a program of their own: the init of a
// lab's host, and the victims of tests.
var exits = []string{"lab/pid1", "parasite/parasitetest"}
