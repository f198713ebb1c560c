// Command host makes a guest of package vm one of two hosts that are linked by a cable:
//
//	host DIRECTORY host-b           runs the daemons of the host with the older kernel, until host-a is done
//	host DIRECTORY host-a PATTERN   runs those of the other host, and the cases that match a regular expression
//
// DIRECTORY is that of lab.Configure. The cases start two more roles of this program:
//
//	host client   a third machine on the cable, in a network namespace of host-a
//	host serve    a server whose accept queues are not empty under load
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/pagurus-project/pagurus/e2e/vm"
)

const (
	module = "github.com/pagurus-project/pagurus/"

	newer = "host-a"
	older = "host-b"
)

func main() {
	var err error
	switch os.Args[1] {
	case "client":
		err = runClient()
	case "serve":
		err = serve()
	default:
		if err = runHost(os.Args[1], os.Args[2], os.Args[3:]); err != nil {
			printLogs()
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stdout, err)
		os.Exit(1)
	}
}

func program(name string) string { return filepath.Join(vm.BuiltDir, module, name) }

// printLogs shows the end of each daemon's log.
func printLogs() {
	const most = 4000
	logs, _ := filepath.Glob("/tmp/*.log") // the pattern is well-formed
	for _, log := range logs {
		if content, err := os.ReadFile(log); err == nil {
			fmt.Fprintf(os.Stdout, "%s:\n%s\n", log, content[max(len(content)-most, 0):])
		}
	}
}

func runHost(dir, name string, patterns []string) error {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	if err := os.Symlink("/files"+dir, dir); err != nil {
		return err
	}
	if name == newer {
		if err := startClient(); err != nil {
			return fmt.Errorf("starting the client: %w", err)
		}
	}
	if err := configure("eth0", address(name)); err != nil {
		return fmt.Errorf("setting the network up: %w", err)
	}
	for _, setting := range [][2]string{
		{"net/ipv4/ping_group_range", "0 0"},
		{"net/ipv4/tcp_synack_retries", "20"}, // a half-open connection outlasts a slow migration
		{"kernel/pid_max", "1000000"},
		{"kernel/ns_last_pid", strconv.Itoa(100_000 * int(address(name).As4()[3]))}, // no PID is in use on both hosts
	} {
		if err := os.WriteFile("/proc/sys/"+setting[0], []byte(setting[1]), 0); err != nil {
			return err
		}
	}
	for _, daemon := range []string{"coordinator", "agent"} {
		config := filepath.Join(dir, name, daemon+".toml")
		if _, err := os.Stat(config); errors.Is(err, os.ErrNotExist) {
			continue // not every host has one
		}
		ended := func() { cancel(fmt.Errorf("the %s has ended", daemon)) }
		if _, err := start(ended, "/tmp/"+daemon+".log", "/", program("cmd/migrate-"+daemon), "--config", config); err != nil {
			return err
		}
	}
	if err := export(&Host{ctx: ctx, cancel: cancel}); err != nil {
		return err
	}
	if name == newer {
		return runCases(ctx, patterns[0])
	}
	<-ctx.Done()
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}
