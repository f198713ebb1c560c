package migrate

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// AnyHost stands for a destination that the coordinator chooses. No host has that name.
const AnyHost = "any"

// Terms are what was settled about a migration when it was asked for. Unlike its [Options] they are no concern of the hosts.
type Terms struct {
	// Priority, from -100 to 100, orders those that wait for their turn: the highest goes first.
	Priority int `json:"priority,omitempty"`
	// Cause is why it was asked for, in the words of who did.
	Cause string `json:"cause,omitempty"`
	// Policies are the names of those that applied.
	Policies []string `json:"policies,omitempty"`
	// Placement is what was found of the hosts, if any would do: the chosen one first.
	Placement []Candidate `json:"placement,omitempty"`
	// Start is that of the [Process] which had the PID then; 0 if unknown.
	Start uint64 `json:"-"`
}

// A Candidate is a host that was considered as a destination.
type Candidate struct {
	Host   string `json:"host"` // empty in the last one, if that sums up more than are told
	Chosen bool   `json:"chosen"`
	Why    string `json:"why"` // or why not
}

// Labels are what operators say of a host, as rack=r1.
type Labels map[string]string

const maxLabels = 64

var word = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// Validate reports keys and values that are not 1 to 63 letters, digits, dots, dashes and underscores.
func (l Labels) Validate() error {
	if len(l) > maxLabels {
		return fmt.Errorf("too many labels: %d (maximum %d)", len(l), maxLabels)
	}
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(l)) {
		if !word.MatchString(key) || !word.MatchString(l[key]) {
			errs = append(errs, fmt.Errorf("invalid label %.130q: key and value must be 1 to 63 letters, digits, dots, dashes or underscores", key+"="+l[key]))
		}
	}
	return errors.Join(errs...)
}

// Lack are those of wanted that l does not have with the same value.
func (l Labels) Lack(wanted Labels) Labels {
	lacking := maps.Clone(wanted)
	maps.DeleteFunc(lacking, func(key, value string) bool { return l[key] == value })
	return lacking
}

// String is as "disk=ssd,rack=r1".
func (l Labels) String() string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(l)) {
		pairs = append(pairs, key+"="+l[key])
	}
	return strings.Join(pairs, ",")
}
