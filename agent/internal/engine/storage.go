package engine

import (
	"context"
	"errors"
)

// A StorageLink connects the storage plan of a container or unit to its destination. The zero value is that of a
// coordinator of release 630bfb39 or earlier.
type StorageLink struct {
	// CanRelay says that the coordinator would repeat the inspection with Ask.
	CanRelay bool
	// Ask returns the destination's answer to a query, [ErrNoDestination], or [errors.ErrUnsupported] for an earlier release.
	Ask func(ctx context.Context, query []byte) ([]byte, error)
	// Searched reports progress. It is set with Ask, and may be called beside it.
	Searched func(files uint64)
	// From and To name the hosts in hints. To may be empty.
	From, To string
	// Only says that the processes need no inspection.
	Only bool
	// Unmeasured says that nobody reads the sizes of the places.
	Unmeasured bool
	// Plan is Inspection.StoragePlan, for a migration.
	Plan []byte
}

// ErrNoDestination says that a check names no destination, or that it does not answer.
var ErrNoDestination = errors.New("the destination does not answer")

// ErrNoWorkloads is the answer to a query if the agent is restricted to users or has no data directory.
var ErrNoWorkloads = errors.New("the agent takes no containers and units")
