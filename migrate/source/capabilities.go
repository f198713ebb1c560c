package source

import (
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// Capabilities are what [New] has found.
func (h *Host) Capabilities() migrate.Capabilities {
	c := migrate.Capabilities{CPUVendor: h.image.CPU.Vendor, CPUFeatures: slices.Clone(h.image.CPU.Flags), DirtyTracker: string(h.tracker)}
	if h.Slow != nil {
		c.Lacks = strings.Split(h.Slow.Error(), "\n") // as errors.Join has put them
	}
	return c
}
