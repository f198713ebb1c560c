package migrate

import (
	"bytes"
	"os"
	"strings"
	"testing"
)

func TestConsentIsSpecific(t *testing.T) {
	o := Policy{Accept: Consent{CodeDegraded, CodeWorkload}}.Bound(Options{Accept: Consent{CodeDegraded}})
	for _, code := range AcceptableCodes {
		if o.Accepts(code) != (code == CodeDegraded || code == CodeWorkload) || !(Options{AllowDegraded: true}).Accepts(code) {
			t.Errorf("%v: wrong answer for %s", o.Accept, code)
		}
	}
	for _, text := range []string{"", "all", "lost,", string(CodePIDTaken)} {
		var c Consent
		if c.Set(text) == nil || (Options{Accept: c}).Validate() == nil || (Policy{Name: "p", Accept: c}).Validate() == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestAcceptableCodesAreListed(t *testing.T) {
	for path, form := range map[string]string{"../docs/findings.md": "| `CODE` |", "../deploy/helm/pagurus/crds/pagurus.io_podmigrations.yaml": "- CODE\n"} {
		text, err := os.ReadFile(path)
		text = text[max(0, bytes.Index(text, []byte("## Accepting"))):]
		for _, code := range AcceptableCodes {
			if !strings.Contains(string(text), strings.ReplaceAll(form, "CODE", string(code))) {
				t.Errorf("%s lacks %s (%v)", path, code, err)
			}
		}
	}
}
