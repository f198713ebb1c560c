// Package stdio dumps, checks and restores pipes, terminals and logs, including those that lead out of the tree.
package stdio
