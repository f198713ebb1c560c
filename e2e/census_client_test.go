package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
)

// A dialogue is what a client says on one connection. It is zero for a protocol without lasting connections.
type dialogue struct {
	command string   // connects its standard streams to the server
	lines   []string // requests, each followed by a part of its answer; the last pair is repeated
}

func overTCP(port int, lines ...string) dialogue {
	return dialogue{fmt.Sprint("exec busybox nc $at ", port), lines}
}

func overHTTP(port int, path string) dialogue {
	return overTCP(port, "GET "+path+" HTTP/1.1\r\nHost: "+fmt.Sprint(alongFault.Addr(), ":", port)+"\r\n\r\n", "HTTP/1.1 20")
}

// A connectedClient repeats a request on one connection.
type connectedClient struct{ finish func() (answers int) }

// connect returns once the client has had its first answer. After finish, it has had two more.
func (s site) connect(script string, d dialogue) connectedClient {
	s.t.Helper()
	if d.command == "" {
		return connectedClient{func() int { return 0 }}
	}
	ask, hangUp := s.attach(strings.Replace(script, "timeout 120 ", "", 1))
	s.t.Cleanup(hangUp)
	for i := 0; i < len(d.lines); i += 2 {
		if err := ask(d.lines[i], d.lines[i+1]); err != nil {
			s.t.Fatalf("the client cannot connect: %v", err)
		}
	}
	finishing, result, answers := make(chan struct{}), make(chan error, 1), 1
	go func() {
		var err error
		for left := 2; left > 0 && err == nil; answers++ {
			select {
			case <-finishing:
				left--
			case <-time.After(time.Second):
			}
			err = ask(d.lines[len(d.lines)-2], d.lines[len(d.lines)-1])
		}
		result <- err
	}()
	return connectedClient{func() int {
		defer hangUp()
		close(finishing)
		if err := <-result; err != nil {
			s.t.Fatalf("the client has lost its connection: %v", err)
		}
		return answers
	}}
}

// attach runs a script on host-c. ask writes to it, and waits for an answer.
func (s site) attach(script string) (ask func(request, answer string) error, hangUp func()) {
	s.t.Helper()
	stdin, requests, err1 := os.Pipe()
	answers, stdout, err2 := os.Pipe()
	if err := errors.Join(err1, err2, unix.SetNonblock(int(stdin.Fd()), false), unix.SetNonblock(int(stdout.Fd()), false)); err != nil {
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(s.ctx)
	client := host(s.t, "host-c")
	var running sync.WaitGroup
	running.Go(func() {
		defer stdin.Close()
		defer stdout.Close()
		_, _ = client.Run(ctx, lab.Command{Args: []string{"sh", "-ec", enterSystemd, script}, Stdin: stdin, Stdout: stdout, Stderr: stdout}) // ask notices its end
	})
	ask = func(request, answer string) error {
		_, _ = requests.WriteString(request) // if it has exited, its last output says why
		err := answers.SetReadDeadline(time.Now().Add(testenv.Timeout))
		heard, buffer := "", make([]byte, 1<<16)
		for n := 0; !strings.Contains(heard, answer); heard += string(buffer[:n]) {
			if err != nil {
				return fmt.Errorf("sent %q and got %.300q, want %q: %w", request, heard, answer, err)
			}
			n, err = answers.Read(buffer)
		}
		return nil
	}
	return ask, sync.OnceFunc(func() {
		cancel()
		running.Wait()
		_ = errors.Join(requests.Close(), answers.Close())
	})
}
