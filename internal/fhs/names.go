package fhs

import "path/filepath"

// StagingPrefix begins the names of Pagurus's own files among a workload's. They are never copied, compared or replaced.
const StagingPrefix = ".pagurus-"

// AsideInfix is part of the name of data that a migration has set aside.
const AsideInfix = ".old-pagurus-"

// Aside returns where a migration keeps the destination's own version of a path.
func Aside(path, migration string) string { return path + AsideInfix + migration }

// AsideWithin is Aside for a mount point, whose entries cannot be renamed out of it.
func AsideWithin(dir, migration string) string {
	return filepath.Join(dir, StagingPrefix+"old-"+migration)
}
