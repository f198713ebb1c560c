package e2e

import (
	"bufio"
	"context"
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
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pagurus-project/pagurus/e2e/testbed"
)

// Tests wait most of their time, and each needs a lab for itself meanwhile. So this program starts itself several times, as workers
// with a lab each. It writes the name of a test to one that has nothing to do, and passes on what that says of it, in one piece.

const (
	worker = "PAGURUS_E2E_WORKER" // in the environment of one
	over   = "e2e: over"          // the line with which it ends what it says of a test
)

// exactPatterns matches a list of anchored tests or subtests, such as ^TestA$|^TestB$/^case$.
var exactPatterns = regexp.MustCompile(`^(\^[\w-]+\$[|/]?)+$`)

// chosen divides -test.run into one pattern for each test. It returns none if it cannot.
func chosen() ([]string, error) {
	pattern := flag.Lookup("test.run").Value.String()
	if exactPatterns.MatchString(pattern) {
		return strings.Split(pattern, "|"), nil
	}
	if strings.Contains(pattern, "/") {
		return nil, nil
	}
	names, err := exec.Command(os.Args[0], "-test.list", "(?:"+pattern+")").Output()
	tests := strings.Fields(string(names))
	if skip := flag.Lookup("test.skip").Value.String(); skip != "" && !strings.Contains(skip, "/") {
		tests = slices.DeleteFunc(tests, func(name string) bool {
			skipped, _ := regexp.MatchString(skip, name) // the workers report a bad pattern
			return skipped
		})
	}
	for i, name := range tests {
		tests[i] = "^" + name + "$"
	}
	return tests, err
}

// work runs the tests that it is told to, and returns the exit code.
func work(m *testing.M) (code int) {
	for names := bufio.NewScanner(os.Stdin); names.Scan(); {
		_ = flag.Set("test.run", names.Text()) // which takes any text
		code = max(code, m.Run())
		fmt.Fprintln(os.Stdout, over)
	}
	return code
}

// spread has workers run tests, and returns the exit code.
func spread(tests []string, workers int) int {
	if err := warmUp(); err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		return 1
	}
	left := make(chan string, len(tests))
	for _, name := range tests {
		left <- name
	}
	close(left)
	// Ctrl-C reaches the workers, too. Were this program gone, SIGPIPE would end them before their labs are down.
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	context.AfterFunc(interrupted, func() {
		for range left {
		}
	})
	var all sync.WaitGroup
	var failed atomic.Bool
	for range workers {
		all.Go(func() {
			if err := employ(left); err != nil {
				fmt.Fprintln(os.Stdout, "e2e: a lab's tests:", err)
				failed.Store(true)
			}
		})
	}
	all.Wait()
	if failed.Load() || interrupted.Err() != nil {
		fmt.Fprintln(os.Stdout, "FAIL")
		return 1
	}
	fmt.Fprintln(os.Stdout, "PASS")
	return 0
}

// warmUp fills the build cache, or each worker would compile the same beside the others.
func warmUp() error {
	dir, err := os.MkdirTemp("", "pagurus-bin-")
	if err != nil {
		return err
	}
	return errors.Join(testbed.Build(context.Background(), dir), os.RemoveAll(dir))
}

// employ starts a worker, and keeps it busy as long as tests are left.
func employ(left <-chan string) error {
	c := exec.Command(os.Args[0], append(os.Args[1:len(os.Args):len(os.Args)], "-test.testlogfile=")...)
	c.Env, c.Stderr = append(os.Environ(), worker+"=1"), os.Stderr
	orders, err := c.StdinPipe()
	if err != nil {
		return err
	}
	out, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		return err
	}
	said := bufio.NewReader(out)
	for name := range left {
		fmt.Fprintln(orders, name) // or it has ended, as is heard below
		if err = passOn(said); err != nil {
			err = fmt.Errorf("%s has not come to its end: %w", name, err)
			break
		}
	}
	return errors.Join(err, orders.Close(), c.Wait())
}

// passOn prints what a worker says of one test.
func passOn(said *bufio.Reader) error {
	var text strings.Builder
	defer func() { _, _ = io.WriteString(os.Stdout, text.String()) }()
	for {
		line, err := said.ReadString('\n')
		switch strings.Trim(line, "\x16\n") { // go test -json has such lines marked
		case over:
			return nil
		case "PASS", "FAIL": // of that test alone
		default:
			text.WriteString(line)
		}
		if err != nil {
			return err
		}
	}
}
