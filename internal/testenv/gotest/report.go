package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// slowSeconds is the duration from which a test that passes is printed, as a sign of progress.
const slowSeconds = 20

// An event is one line of go test -json.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

func (e event) topLevel() bool { return e.Test != "" && !strings.Contains(e.Test, "/") }

// A report condenses the events of one run.
type report struct {
	out     io.Writer
	verbose bool
	held    []event // the output of unfinished tests
	results []event
}

func (r *report) read(from io.Reader) error {
	for lines := bufio.NewReader(from); ; {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) != nil {
			e = event{Output: string(line)}
		}
		r.add(e)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func (r *report) add(e event) {
	switch {
	case e.Action == "pass", e.Action == "fail", e.Action == "skip":
		r.finish(e)
	case r.verbose:
		fmt.Fprint(r.out, e.Output)
	case e.Output == "PASS\n", strings.HasPrefix(e.Output, "=== "), strings.HasSuffix(e.Output, "[no test files]\n"):
	case e.Test == "":
		fmt.Fprint(r.out, e.Output)
	default:
		r.held = append(r.held, e)
	}
}

// finish prints the output of a failed test. For a failed package, that is the output of the tests that never ended.
func (r *report) finish(e event) {
	r.held = slices.DeleteFunc(r.held, func(line event) bool {
		ended := line.Package == e.Package && (e.Test == "" || line.Test == e.Test)
		if ended && e.Action == "fail" {
			fmt.Fprint(r.out, line.Output)
		}
		return ended
	})
	if e.Test != "" {
		r.results = append(r.results, e)
	}
	if !r.verbose && e.Action == "pass" && e.topLevel() && e.Elapsed >= slowSeconds {
		fmt.Fprintf(r.out, "--- PASS: %s (%.0fs)\n", e.Test, e.Elapsed)
	}
}

// require fails unless the named tests have passed.
func (r *report) require(names []string) (err error) {
	for _, name := range names {
		if !slices.ContainsFunc(r.results, func(e event) bool { return e.Test == name && e.Action == "pass" }) {
			err = errors.Join(err, fmt.Errorf("%s has failed, was skipped or does not exist", name))
		}
	}
	return err
}
