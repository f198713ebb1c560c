// Package replace puts the copy of a carried directory in the place of whatever
// the destination has at that path, without destroying anything of value.
//
//  1. The source summarizes its directory in a manifest ([Describe]).
//  2. The destination approves each existing entry ([Guard]): it must be an
//     unchanged stale copy, equal the source's entry, or, if the user allowed
//     overwriting, at least have a counterpart there. Anything else is a conflict.
//  3. The guard watches the directory until the process is frozen. Both in preflight
//     and in the freeze, it looks for processes that use the directory ([Use]) and
//     for mounts and flags that would stop a rename ([Obstacle]).
//  4. After the commit, two renames swap the trees ([Swap]). The old one is
//     deleted once the process runs, unless it has been used in the meantime.
//
// A Guard is for one goroutine at a time.
package replace
