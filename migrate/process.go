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
func Roots(all []Process) []Process {
	there := make(map[int]bool, len(all))
	for _, p := range all {
		there[p.PID] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(p Process) bool { return there[p.PPID] })
}
