package target_test

import (
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// Program text is protected during pre-copy, and still arrives with what happens to it afterwards.
func TestProtectedTextChanges(t *testing.T) {
	executable := regexp.MustCompile(`r-xp .*/same\n`)
	s := startStepper(t, "text.py")
	s.moveChanging(migrate.Options{}.WithDefaults(), func(d *destination) {
		await(t, func() bool {
			maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", d.arrived(s.pid)))
			return err == nil && executable.Match(maps)
		})
	})
}
