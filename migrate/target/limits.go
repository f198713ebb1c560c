package target

import (
	"maps"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// checkLimits reports limits of control groups that come along and that cannot be had here.
func (h *Host) checkLimits(c *kind.Check) {
	if _, cannot := h.limits.Split(c.Image.Limits); len(cannot) > 0 {
		c.BlockUnlessAs(c.Consent, migrate.CodeDegraded, migrate.CodeLost, "enable the controllers in "+h.groups.Parent().Dir()+"/cgroup.subtree_control on the destination",
			"cgroups on the destination cannot enforce the limits %v", cannot)
	}
}

// limit sets those of memory, or the others. The former come before the first page, as to take memory back takes long. The others
// would hold the building up, and come after it.
func (r *reservation) limit(memory bool) error {
	some := maps.Clone(r.limits)
	maps.DeleteFunc(some, func(name string, _ uint64) bool { return strings.HasPrefix(name, "memory.") != memory })
	return r.host.limits.Set(r.config.Migration, some)
}
