package compat

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
)

// failures runs a check and returns its failure messages, without failing the test.
func failures(t testing.TB, check func(testing.TB)) string {
	c := &collector{TB: t}
	var done sync.WaitGroup
	done.Go(func() { check(c) }) // Fatal ends the goroutine
	done.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.messages.String()
}

type collector struct {
	testing.TB
	mu       sync.Mutex
	messages strings.Builder
}

func (c *collector) Error(args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fmt.Fprintln(&c.messages, args...)
}

func (c *collector) Fatal(args ...any) {
	c.Error(args...)
	runtime.Goexit()
}

func (c *collector) Errorf(format string, args ...any) { c.Error(fmt.Sprintf(format, args...)) }
func (c *collector) Fatalf(format string, args ...any) { c.Fatal(fmt.Sprintf(format, args...)) }
