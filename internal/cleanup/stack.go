package cleanup

import (
	"errors"
	"fmt"
	"slices"
)

// A Stack collects close functions. The zero value is empty. It is not safe for
// concurrent use.
type Stack []func() error

// Push adds a function whose error will name the resource.
func (s *Stack) Push(name string, release func() error) {
	*s = append(*s, func() error {
		if err := release(); err != nil {
			return fmt.Errorf("closing %s: %w", name, err)
		}
		return nil
	})
}

// Close calls all functions, last first, even if some fail, and empties the stack.
func (s *Stack) Close() error {
	var errs []error
	for _, release := range slices.Backward(*s) {
		errs = append(errs, release())
	}
	*s = nil
	return errors.Join(errs...)
}
