package main

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"net/rpc"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/workload/verdict"
)

const (
	rpcPort = 7499
	// timeout only catches hangs: the processors are emulated.
	timeout = 15 * time.Minute
)

// export serves the methods of a value to the cases, in the background.
func export(methods any) error {
	if err := rpc.Register(methods); err != nil {
		return err
	}
	listener, err := net.Listen("tcp4", fmt.Sprint(":", rpcPort))
	if err != nil {
		return err
	}
	go rpc.Accept(listener)
	return nil
}

// dial waits until the machine at an address exports its methods.
func dial(ctx context.Context, a netip.Addr) (c *rpc.Client, err error) {
	err = await(ctx, func() error {
		c, err = rpc.Dial("tcp4", netip.AddrPortFrom(a, rpcPort).String())
		return err
	})
	return c, err
}

// await polls until a condition returns no error.
func await(ctx context.Context, condition func() error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		err := condition()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// start runs a program in a session of its own, with its output in a file, and calls ended when it has.
func start(ended func(), output, dir string, args ...string) (pid int, err error) {
	log, err := os.Create(output)
	if err != nil {
		return 0, err
	}
	defer log.Close()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Dir = log, log, dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	go func() {
		_ = cmd.Wait() // its output tells
		ended()
	}()
	return cmd.Process.Pid, nil
}

// A Host has the methods that the cases call on either guest.
type Host struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// A Command is a program with its arguments and its working directory.
type Command struct {
	Dir  string
	Args []string
}

// Start creates the command's directory and runs it there.
func (*Host) Start(c Command, pid *int) (err error) {
	if err := os.MkdirAll(c.Dir, 0o755); err != nil {
		return err
	}
	*pid, err = start(func() {}, os.DevNull, c.Dir, c.Args...)
	return err
}

// Ask returns the verdict of the program that watches a path.
func (h *Host) Ask(path string, v *verdict.Verdict) (err error) {
	ctx, cancel := context.WithTimeout(h.ctx, timeout)
	defer cancel()
	*v, err = verdict.Ask(ctx, path)
	return err
}

// Read returns a file's content.
func (*Host) Read(path string, content *[]byte) (err error) {
	*content, err = os.ReadFile(path)
	return err
}

// Kill ends a process.
func (*Host) Kill(pid int, _ *bool) error { return unix.Kill(pid, unix.SIGKILL) }

// End lets the guest end. It prints its logs if a case has failed.
func (h *Host) End(failed bool, _ *bool) error {
	if failed {
		printLogs()
	}
	time.AfterFunc(time.Second, func() { h.cancel(nil) }) // after the answer
	return nil
}
