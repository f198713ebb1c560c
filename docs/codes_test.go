package docs_test

import (
	"io/fs"
	"regexp"
	"slices"
	"testing"
)

func TestErrorCodesAreDocumented(t *testing.T) {
	all := pages(t, repository)
	constant := regexp.MustCompile(`\bCode[A-Z]\w*(?: +Code)? += "([^"]+)"`)
	for pattern, page := range map[string]string{"migrate/*.go": "docs/findings.md", "coordinator/api/*.go": "docs/troubleshooting.md"} {
		files, err := fs.Glob(repository, pattern)
		if err != nil {
			t.Fatal(err)
		}
		found := false
		for _, file := range files {
			for _, match := range constant.FindAllSubmatch(read(t, repository, file), -1) {
				found = true
				if !slices.Contains(all[page].code, string(match[1])) {
					t.Errorf("%s: code %q needs a row in %s", file, match[1], page)
				}
			}
		}
		if !found {
			t.Errorf("found no error codes in %s", pattern)
		}
	}
}
