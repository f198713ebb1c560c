package docs_test

import (
	"io/fs"
	"regexp"
	"slices"
	"testing"
)

func TestErrorCodesAreDocumented(t *testing.T) {
	documented := pages(t, repository)["docs/troubleshooting.md"].code
	constant := regexp.MustCompile(`\bCode[A-Z]\w*(?: +Code)? += "([^"]+)"`)
	for _, pattern := range []string{"migrate/*.go", "coordinator/api/*.go"} {
		files, err := fs.Glob(repository, pattern)
		if err != nil {
			t.Fatal(err)
		}
		found := false
		for _, file := range files {
			for _, match := range constant.FindAllSubmatch(read(t, repository, file), -1) {
				found = true
				if !slices.Contains(documented, string(match[1])) {
					t.Errorf("%s: code %q needs a row in docs/troubleshooting.md", file, match[1])
				}
			}
		}
		if !found {
			t.Errorf("found no error codes in %s", pattern)
		}
	}
}
