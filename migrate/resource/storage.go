package resource

import "github.com/pagurus-project/pagurus/migrate/internal/datadir"

// Storage is what the destination knows about the local data of one migration.
type Storage struct {
	Report      *datadir.Report // nil: the source is of an older release
	Directories []string        // carried with all their content
}
