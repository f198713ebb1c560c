package migrate

import (
	"fmt"
	"slices"
	"strings"
)

const (
	maxWith = 100
	maxPID  = 1 << 22 // PID_MAX_LIMIT
)

func validateWith(pids []int) error {
	if len(pids) > maxWith {
		return fmt.Errorf("too many processes for --with: %d (maximum %d)", len(pids), maxWith)
	}
	if at := slices.IndexFunc(pids, func(pid int) bool { return pid <= 0 || pid > maxPID }); at >= 0 {
		return fmt.Errorf("--with %d is not a valid PID", pids[at])
	}
	return nil
}

// HintRoute stands in a hint's command for the hosts, which the source's engine does not know.
const HintRoute = "--to HOST"

// WithRoute puts the hosts of a migration into the commands of hints. to may be empty.
func WithRoute(findings []Finding, from, to string) []Finding {
	route := "--from " + from + " " + HintRoute
	if to != "" {
		route = "--from " + from + " --to " + to
	}
	for i := range findings {
		findings[i].Hint = strings.Replace(findings[i].Hint, " "+HintRoute+"`", " "+route+"`", 1)
	}
	return findings
}

// ConvertPIDs converts [Options.With] to and from its protobuf type.
func ConvertPIDs[To, From int | int32](pids []From) (converted []To) {
	for _, pid := range pids {
		converted = append(converted, To(pid))
	}
	return converted
}
