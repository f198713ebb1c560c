package main

import (
	"context"
	"errors"
	"fmt"
	"net/rpc"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/e2e/workload/verdict"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// A cluster is the two hosts, as the cases see them.
type cluster struct {
	api   *api.Client
	hosts map[string]*rpc.Client
}

// A testCase fails by returning an error.
type testCase struct {
	name string
	run  func(context.Context, *cluster) error
}

// atOnce is how many cases run together, so that one guest works while the other waits for it.
const atOnce = 2

// runCases reports each case as go test does.
func runCases(ctx context.Context, pattern string) error {
	wanted, err := regexp.Compile(pattern)
	if err != nil {
		return err
	}
	c, err := connect(ctx)
	if err != nil {
		return err
	}
	stages := [][]testCase{{{"busy server", busyServer}}, {{"epoll", epollWorkload}}}
	for _, born := range []string{newer, older} { // apart, because the programs use fixed names and keys
		cases, err := kindCases(born)
		if err != nil {
			return errors.Join(err, c.hosts[older].Call("Host.End", false, nil))
		}
		stages = append(stages, cases)
	}
	var failures atomic.Int32
	for _, cases := range stages {
		var running errgroup.Group
		running.SetLimit(atOnce)
		for _, one := range cases {
			if !wanted.MatchString(one.name) {
				continue
			}
			running.Go(func() error {
				began, result := time.Now(), "PASS"
				if err := one.run(ctx, c); err != nil {
					fmt.Fprintf(os.Stdout, "%s: %v\n", one.name, err)
					result = "FAIL"
					failures.Add(1)
				}
				fmt.Fprintf(os.Stdout, "--- %s: %s (%v)\n", result, strings.ReplaceAll(one.name, " ", "_"), time.Since(began).Round(time.Second))
				return nil
			})
		}
		err = errors.Join(err, running.Wait())
	}
	if n := failures.Load(); n > 0 {
		err = fmt.Errorf("%d cases failed", n)
	}
	return errors.Join(err, c.hosts[older].Call("Host.End", err != nil, nil))
}

// connect waits until both agents have joined.
func connect(ctx context.Context) (c *cluster, err error) {
	c = &cluster{hosts: make(map[string]*rpc.Client)}
	for _, name := range []string{newer, older} {
		if c.hosts[name], err = dial(ctx, address(name)); err != nil {
			return nil, err
		}
	}
	if c.api, err = api.NewClient(api.Config{Socket: lab.AgentSocket, Patience: timeout}); err != nil {
		return nil, err
	}
	return c, await(ctx, func() error {
		hosts, err := c.api.Hosts(ctx)
		hosts = slices.DeleteFunc(hosts, func(h migrate.Host) bool { return h.Status != "alive" || h.Kernel == "" })
		if err == nil && len(hosts) != len(c.hosts) {
			err = fmt.Errorf("%d hosts are alive", len(hosts))
		}
		return err
	})
}

// A process is a program that a case has started.
type process struct {
	*cluster
	host     string
	pid      int
	question string // the path at which it is asked for its verdict
	options  migrate.Options
}

func (c *cluster) start(host, question string, command Command) (*process, error) {
	// Emulated processors never reach the default downtime, and further rounds would test nothing new.
	p := &process{cluster: c, host: host, question: question, options: migrate.Options{MaxRounds: 2}}
	return p, c.hosts[host].Call("Host.Start", command, &p.pid)
}

func (p *process) kill() error { return p.hosts[p.host].Call("Host.Kill", p.pid, nil) }

// ask fails unless the program finds its state intact.
func (p *process) ask() (v verdict.Verdict, err error) {
	if err = p.hosts[p.host].Call("Host.Ask", p.question, &v); err == nil && !v.OK {
		err = fmt.Errorf("on %s the program reports:\n\t%s", p.host, strings.Join(v.Problems, "\n\t"))
	}
	return v, err
}

// otherArrival is the refusal of a departure while another case's tree is frozen on its way to the same host.
// Preflight waits for that, but an emulated freeze can last longer.
var otherArrival = blocker{migrate.CodeBusy, "has not yet confirmed that it resumed"}

// tryMove asks for a migration to the other host, and waits until it is settled. It asks again only after otherArrival.
func (p *process) tryMove(ctx context.Context) (migrate.Report, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		if r, err := p.moveOnce(ctx); err != nil || !slices.ContainsFunc(r.Blockers, otherArrival.matches) {
			return r, err
		}
	}
}

func (p *process) moveOnce(ctx context.Context) (migrate.Report, error) {
	to := map[string]string{newer: older, older: newer}[p.host]
	report, err := p.api.Move(ctx, api.MoveRequest{PID: p.pid, From: p.host, To: to, Options: p.options})
	if err != nil {
		return report, err
	}
	for next, err := range p.api.Watch(ctx, report.ID) {
		if err != nil {
			return report, fmt.Errorf("the migration from %s is still %s: %w", p.host, report.State, err)
		}
		report = next
	}
	if report.State == migrate.StateDone {
		p.host = to
	}
	return report, nil
}

// move fails unless the migration succeeds without a loss.
func (p *process) move(ctx context.Context) error {
	r, err := p.tryMove(ctx)
	if err == nil && (r.State != migrate.StateDone || !testbed.Lossless(r.Reason)) {
		err = fmt.Errorf("the migration from %s is %s: %s%s", r.From, r.State, r.Reason, lines(r.Blockers))
	}
	return err
}

func lines(findings []migrate.Finding) (text string) {
	for _, f := range findings {
		text += fmt.Sprintf("\n\t%s: %s", f.Code, f.Detail)
	}
	return text
}

// tour moves a program to the other host and back, and asks for its verdict on each.
func (p *process) tour(ctx context.Context) error {
	for range 2 {
		if err := p.move(ctx); err != nil {
			return err
		}
		if _, err := p.ask(); err != nil {
			return err
		}
	}
	return nil
}

// epollWorkload moves a Go program with many threads, which call the vDSO, back and forth twice.
func epollWorkload(ctx context.Context, c *cluster) (err error) {
	const question = "/tmp/question-epoll"
	p, err := c.start(newer, question, Command{"/", []string{program("e2e/workload"), "epoll", "-ask", question}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.kill()) }()
	if _, err := p.ask(); err != nil {
		return err
	}
	for range 2 {
		if err := p.tour(ctx); err != nil {
			return err
		}
	}
	var maps []byte
	if err := c.hosts[p.host].Call("Host.Read", fmt.Sprintf("/proc/%d/maps", p.pid), &maps); err != nil {
		return err
	}
	// Besides the kernel's vDSO there are the program's first one and that of the last host.
	if n := strings.Count(string(maps), " r-xp 00000000 00:00 0 \n"); n > 2 {
		return fmt.Errorf("it has %d pieces of code in private memory:\n%s", n, maps)
	}
	return nil
}
