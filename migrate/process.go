package migrate

import (
	"path"
	"slices"
	"strings"
)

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
