package migrate

import (
	"fmt"
	"regexp"
)

const maxCPUFeatures = 100

var cpuFeatureName = regexp.MustCompile(`^[a-z0-9_]{1,40}$`)

func validateCPUFeatures(names []string) error {
	if len(names) > maxCPUFeatures {
		return fmt.Errorf("too many CPU features: %d (maximum %d)", len(names), maxCPUFeatures)
	}
	for _, name := range names {
		if !cpuFeatureName.MatchString(name) {
			return fmt.Errorf("invalid CPU feature %q: use names from /proc/cpuinfo, such as avx512f", name)
		}
	}
	return nil
}
