package migrate

import (
	"fmt"
	"slices"
	"strings"
)

// CodeDatabase is the consent to a database that loses commits or stops taking writes. Its findings have [CodeDegraded].
const CodeDatabase Code = "database"

// AcceptableCodes are the values of [Options.Accept]. docs/findings.md says what each costs.
var AcceptableCodes = []Code{
	CodeAddressInUse, CodeAddressMissing, CodeCPU, CodeDatabase, CodeDegraded, CodeDescriptor, CodeFileDiffers, CodeFileMissing,
	CodeHostName, CodeLost, CodePrivilege, CodeNetworkPath, CodeOutsideEnd, CodeSupervised, CodeWorkload,
}

// A Consent lists the codes that an operator has accepted.
type Consent []Code

// Has reports whether a code is accepted.
func (c Consent) Has(code Code) bool { return slices.Contains(c, code) }

// IsZero keeps an empty list out of requests to earlier releases.
func (c Consent) IsZero() bool { return len(c) == 0 }

// Consent combines Accept and AllowDegraded.
func (o Options) Consent() Consent {
	if o.AllowDegraded {
		return slices.Clone(AcceptableCodes)
	}
	return o.Accept
}

// Accepts reports whether the blockers that ask for a code become warnings.
func (o Options) Accepts(code Code) bool { return o.Consent().Has(code) }

// OrAccept appends to a hint the flag that accepts its blocker.
func OrAccept(hint string, code Code) string {
	return hint + "; use --accept " + string(code) + " to proceed anyway"
}

// String separates the codes with commas.
func (c Consent) String() string {
	var texts []string
	for _, code := range c {
		texts = append(texts, string(code))
	}
	return strings.Join(texts, ",")
}

// Set adds comma-separated codes. With String and Type, it makes a Consent a command-line flag.
func (c *Consent) Set(text string) error {
	for code := range strings.SplitSeq(text, ",") {
		*c = c.with(Code(strings.TrimSpace(code)))
	}
	return c.validate()
}

// Type names the flag's value.
func (*Consent) Type() string { return "CODE" }

func (c Consent) with(codes ...Code) Consent {
	for _, code := range codes {
		if !c.Has(code) {
			c = append(slices.Clip(c), code)
		}
	}
	return c
}

func (c Consent) validate() error {
	const most = 100
	if len(c) > most {
		return fmt.Errorf("too many accepted codes: %d (maximum %d)", len(c), most)
	}
	for _, code := range c {
		if !slices.Contains(AcceptableCodes, code) {
			return fmt.Errorf("cannot accept %.40q: must be one of %s", code, strings.ReplaceAll(Consent(AcceptableCodes).String(), ",", ", "))
		}
	}
	return nil
}
