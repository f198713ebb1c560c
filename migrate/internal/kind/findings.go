package kind

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// ErrTryAgain says that what stands in the way of a dump will soon be gone.
var ErrTryAgain = errors.New("temporarily unable to migrate")

// Findings collects what stands in the way and what the operator should know.
type Findings struct {
	Blockers []migrate.Finding
	Warnings []migrate.Finding
	subject  string // of those that are being found
}

// About has what is found be about something, until the function that it returns is called.
func (f *Findings) About(subject string) (end func()) {
	before := f.subject
	f.subject = subject
	return func() { f.subject = before }
}

// NewFinding makes one. If it names a descriptor, it is about that.
func (f *Findings) NewFinding(code migrate.Code, hint, format string, args ...any) migrate.Finding {
	made := migrate.Findingf(code, hint, format, args...)
	made.Subject = f.subject
	for _, arg := range args {
		if named, ok := arg.(interface{ Subject() string }); ok {
			made.Subject = named.Subject()
			break
		}
	}
	return made
}

// Block records a blocker.
func (f *Findings) Block(code migrate.Code, hint, format string, args ...any) {
	f.Blockers = append(f.Blockers, f.NewFinding(code, hint, format, args...))
}

// Warn records a warning.
func (f *Findings) Warn(code migrate.Code, hint, format string, args ...any) {
	f.Warnings = append(f.Warnings, f.NewFinding(code, hint, format, args...))
}

// Degrade records that something would be restored with less than it had: a
// warning if the operator accepts that, else a blocker.
func (f *Findings) Degrade(accepted bool, code migrate.Code, hint, format string, args ...any) {
	var consent migrate.Consent
	if accepted {
		consent = migrate.Consent{code}
	}
	f.BlockUnless(consent, code, hint, format, args...)
}

// BlockUnless records a warning if its code is accepted, and otherwise a blocker.
func (f *Findings) BlockUnless(accepted migrate.Consent, code migrate.Code, hint, format string, args ...any) {
	f.BlockUnlessAs(accepted, code, code, hint, format, args...)
}

// BlockUnlessAs is for a finding whose released code misstates what accepting it costs.
func (f *Findings) BlockUnlessAs(accepted migrate.Consent, cost, code migrate.Code, hint, format string, args ...any) {
	if accepted.Has(cost) {
		f.Warn(code, hint, format, args...)
		return
	}
	f.Block(code, migrate.OrAccept(hint, cost), format, args...)
}

// Shorten leaves as many findings as a report can hold: there may be one for each of thousands of files.
func (f *Findings) Shorten() {
	const most = 100
	for _, all := range []*[]migrate.Finding{&f.Blockers, &f.Warnings} {
		if more := len(*all) - most; more > 0 {
			last := (*all)[most]
			var subjects []string
			for _, left := range (*all)[most:] {
				subjects = append(subjects, left.Subject)
			}
			last.Detail, last.Subject = fmt.Sprintf("and %d more", more), strings.Join(subjects, ",")
			*all = append((*all)[:most], last)
		}
	}
}

func ProcessSubject(i int) string { return "process " + strconv.Itoa(i) }

func FileSubject(i image.Index) string { return "file " + strconv.Itoa(i) }
