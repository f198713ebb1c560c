package migrate

import (
	"path"
	"slices"
	"strings"
)

// A Role sets a process apart from a host's ordinary workloads. Treat an unknown role like none.
type Role string

// The roles.
const (
	RoleSystem      Role = "system"      // a daemon of the base system
	RoleLogin       Role = "login"       // a login's own processes, an idle shell, or the program that runs a drain
	RoleInteractive Role = "interactive" // a job that is attached to the terminal or connection of a login
)

// Ignored reports whether drains and the balancer disregard processes in this role.
func (r Role) Ignored() bool { return r == RoleSystem || r == RoleLogin }

// Program is a command line without arguments and directories.
func Program(command string) string {
	for first := range strings.FieldsSeq(command) {
		return path.Base(first)
	}
	return ""
}

// Tree are those of one host's processes that move with pid: it, then all below it. It is empty if there is no such process.
func Tree(all []Process, pid int) (tree []Process) {
	children := make(map[int][]Process)
	for _, p := range all {
		if p.PID == pid && tree == nil {
			tree = []Process{p}
		} else {
			children[p.PPID] = append(children[p.PPID], p)
		}
	}
	for i := 0; i < len(tree); i++ {
		parent := tree[i].PID
		tree = append(tree, children[parent]...)
		delete(children, parent) // the list is a host's word, and may have circles
	}
	return tree
}

// Roots are those of one host's processes whose parents are not among them: to move these is to move all.
// A container's init is a root too, and replaces its parent if that is only the runtime's monitor.
func Roots(all []Process) []Process {
	there, monitors := make(map[int]bool, len(all)), make(map[int]bool)
	for _, p := range all {
		if there[p.PID] = true; p.IsContainer() {
			monitors[p.PPID] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(p Process) bool {
		return !p.IsContainer() && (there[p.PPID] || monitors[p.PID] && p.Workload == "")
	})
}

// Workloads groups one host's processes into the trees that a drain handles, each with its root first. It leaves out those
// with an ignored [Role], and the monitors of containers. All processes of a container or unit form one tree, whose root is the main process if it has one.
// The trees of the containers of a project or pod follow each other in one.
func Workloads(all []Process) (trees [][]Process) {
	monitors := make(map[int]bool)
	for _, p := range all {
		monitors[p.PPID] = monitors[p.PPID] || p.IsContainer()
	}
	all = slices.DeleteFunc(slices.Clone(all), func(p Process) bool { return p.Role.Ignored() || monitors[p.PID] && p.Workload == "" })
	outside := slices.DeleteFunc(slices.Clone(all), Process.IsContainer)
	groups := make(map[string]int) // indexes of trees, by PartOf
	for _, root := range Roots(all) {
		among := outside
		if root.IsContainer() {
			among = all
		}
		tree := Tree(among, root.PID)
		switch i, known := groups[root.PartOf]; {
		case !known || root.PartOf == "" || root.Workload != "" && trees[i][0].Workload != "": // runtimes can share a name
			groups[root.PartOf], trees = len(trees), append(trees, tree)
		case root.Workload != "":
			trees[i] = append(tree, trees[i]...)
		default:
			trees[i] = append(trees[i], tree...)
		}
	}
	var joined [][]Process
	for _, tree := range trees {
		if i := slices.IndexFunc(joined, func(first []Process) bool { return IsGroup(tree[0].Group) && first[0].Group == tree[0].Group }); i >= 0 {
			joined[i] = append(joined[i], tree...)
		} else {
			joined = append(joined, tree)
		}
	}
	return joined
}
