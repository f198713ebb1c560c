package agent

import (
	"os"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
)

// savedSeeds returns the gossip addresses of the coordinators in the previous run. With
// them, an agent finds coordinators that joined after its configuration was written.
func (a *Agent) savedSeeds() []string {
	content, _ := os.ReadFile(a.config.SeedsFile) // the configured seeds remain
	return strings.Fields(string(content))
}

func (a *Agent) saveSeeds() {
	if a.config.SeedsFile == "" {
		return
	}
	var seeds []string
	for _, m := range a.coordinators.known() {
		seeds = append(seeds, m.Address.String())
	}
	// While coordinators are still being discovered, the saved list is the better one.
	saved := a.savedSeeds()
	if !slices.ContainsFunc(seeds, func(seed string) bool { return !slices.Contains(saved, seed) }) {
		return
	}
	if err := atomicfile.Write(a.config.SeedsFile, []byte(strings.Join(seeds, "\n")+"\n"), 0o600); err != nil {
		a.logger.Warn("failed to save the coordinators' addresses", keyError, err)
	}
}
