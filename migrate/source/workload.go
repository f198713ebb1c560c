package source

import (
	"context"
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
)

// workloadSteps are what a container or unit adds to a migration, in order. See [managedTree].
type workloadSteps interface {
	prepareDump() error
	plainRoots() []int
	orphans() ([]int, error)
	checkOutsiders(ctx context.Context, timeout time.Duration) error
	completeInventory(context.Context, *image.Image) error
	startLayers(context.Context, *replies) (mirror.Layers, error)
	completeImage(context.Context) error
	planForward(ctx context.Context, there []netip.Addr) error
	forwardEarly(context.Context)
	forwardHeld(context.Context) error
	retire(context.Context) error
}

func stepsOf(m *Migration) workloadSteps {
	switch w := m.host.config.Managed; {
	case w == nil:
		return plainTree{m}
	case w.Workload.Network == nil:
		return managedTree{plainTree{m}, w}
	default:
		return networkedTree{managedTree{plainTree{m}, w}}
	}
}

// A plainTree has no manager, and uses the host's network.
type plainTree struct{ *Migration }

func (plainTree) prepareDump() error                                    { return nil }
func (plainTree) orphans() ([]int, error)                               { return nil, nil }
func (plainTree) checkOutsiders(context.Context, time.Duration) error   { return nil }
func (plainTree) completeInventory(context.Context, *image.Image) error { return nil }
func (plainTree) startLayers(context.Context, *replies) (none mirror.Layers, _ error) {
	return none, nil
}
func (plainTree) completeImage(context.Context) error { return nil }
func (plainTree) retire(context.Context) error        { return nil }

// plainRoots returns the named processes that no manager stops for the migration.
func (m plainTree) plainRoots() []int { return append([]int{m.config.PID}, m.config.Options.With...) }

// planForward notes how packets will reach a destination with these addresses.
func (m plainTree) planForward(_ context.Context, there []netip.Addr) error {
	return m.network.PlanForward(there)
}

// forwardEarly does what it can of forwardHeld as soon as the destination runs the tree.
func (m plainTree) forwardEarly(ctx context.Context) { m.network.ForwardSoon(ctx) }

// forwardHeld sends the held packets after the tree. It may be repeated.
func (m plainTree) forwardHeld(context.Context) error {
	m.network.ForwardHeld()
	return nil
}
