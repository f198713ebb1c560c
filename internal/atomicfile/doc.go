// Package atomicfile replaces small files so that readers, and the system after a
// crash, see either the old or the new content. It keeps no state.
package atomicfile
