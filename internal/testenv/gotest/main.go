// Gotest runs go test for the Makefile. It prints each failure, each package's result and each slow test as it ends.
//
//	gotest [-only 'TestA TestB/case'] -- ARGUMENTS   runs go test ARGUMENTS
//	gotest -slowest N -- COMMAND                     runs a command, then lists the slowest tests of its gotest calls
//
// A run fails if a test that -only names does not pass. A renamed or skipped
// test therefore cannot drop out of a gate unnoticed.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strings"
)

func main() {
	only := flag.String("only", "", "run exactly these tests, separated by spaces")
	slowest := flag.Int("slowest", 0, "run a command and list this many tests")
	flag.Parse()
	signal.Notify(make(chan os.Signal, 1), os.Interrupt) // the tests get it too, and need their output while they clean up
	var err error
	if *slowest > 0 {
		err = listSlowest(os.Stdout, *slowest, flag.Args())
	} else {
		err = runTests(os.Stdout, strings.Fields(*only), flag.Args())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "gotest:", err)
		os.Exit(1)
	}
}

func runTests(out io.Writer, only, args []string) error {
	args = slices.Concat([]string{"test"}, args, []string{"-json"})
	if len(only) > 0 {
		args = append(args, "-run", pattern(only))
	}
	cmd := exec.Command("go", args...)
	cmd.Stderr = os.Stderr
	events, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	r := report{out: out, verbose: slices.Contains(args, "-v")}
	return errors.Join(r.read(events), cmd.Wait(), r.require(only), saveTimes(r.results))
}

// pattern returns the value of -run that selects exactly these tests.
func pattern(names []string) string {
	alternatives := make([]string, len(names))
	for i, name := range names {
		alternatives[i] = "^" + strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^") + "$"
	}
	return strings.Join(alternatives, "|")
}
