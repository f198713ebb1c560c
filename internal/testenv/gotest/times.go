package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// timesVariable names the file to which every run appends its results.
const timesVariable = "PAGURUS_TEST_TIMES"

func saveTimes(results []event) error {
	name := os.Getenv(timesVariable)
	if name == "" {
		return nil
	}
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(json.NewEncoder(file).Encode(results), file.Close())
}

// listSlowest runs a command, and prints the n slowest tests even if it fails.
func listSlowest(out io.Writer, n int, command []string) error {
	if len(command) == 0 {
		return errors.New("-slowest needs a command")
	}
	file, err := os.CreateTemp("", "pagurus-test-times-")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	defer file.Close()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), timesVariable+"="+file.Name()), out, os.Stderr
	began := time.Now()
	failure := cmd.Run()

	var all []event
	for runs := json.NewDecoder(file); runs.More(); {
		var results []event
		if err := runs.Decode(&results); err != nil {
			return errors.Join(failure, fmt.Errorf("reading the tests' times: %w", err))
		}
		all = append(all, results...)
	}
	tests := slices.DeleteFunc(slices.Clone(all), func(e event) bool { return !e.topLevel() })
	slices.SortStableFunc(tests, func(a, b event) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	fmt.Fprintf(out, "\nThe run took %v. Its slowest tests:\n", time.Since(began).Round(time.Second))
	counts := make(map[string]int)
	for i, e := range tests {
		if counts[e.Action]++; i < n {
			fmt.Fprintf(out, "%6.0fs  %s  %s\n", e.Elapsed, strings.TrimPrefix(e.Package, "github.com/pagurus-project/pagurus/"), e.Test)
		}
	}
	fmt.Fprintf(out, "%d passed, %d failed, %d skipped\n", counts["pass"], counts["fail"], counts["skip"])
	return errors.Join(failure, saveTimes(all)) // for an enclosing run
}
