package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Request describes a workload on its source.
type Request struct {
	Name    string   // in messages
	Labels  []string // of the members, as in migrate.Process
	Group   string   // likewise; may be empty
	Options migrate.Options
	Command string // that migrates it, without the hosts
	Link    engine.StorageLink

	Declarations string // the operator's directory
	AnswersDir   string
	Records      string  // as in Server
	Given        Answers // the paths of the options, as the host sees them

	Units   []*Unit
	Binds   []Bind
	Spelled []string // sources of Binds, with their symbolic links
	Project *Project
	Claims  []Claim
	Managed []Managed
	// Neighbours has the paths that running workloads use which stay, each with a sentence that says so.
	Neighbours map[string]string
	// Tenants has the names of such workloads by the directories that they work in or mount. Only units need it.
	Tenants map[string]string
	// Open is [OpenFiles] for the workload, with the host's paths.
	Open func() (map[string]bool, error)
}

// Managed is a place whose class follows from how its manager provides it, such as a volume or a writable layer.
type Managed struct {
	Name, Reason string
	Class        migrate.DataClass
	Dir          string // to measure; may be empty
}

// A Place is a tree with its class.
type Place struct {
	Tree
	Class        migrate.DataClass
	Reason       string
	Ours, Theirs Summary

	// Explicit says that the operator has asked to carry it.
	Explicit bool
	// Watched says that it must not change before the freeze.
	Watched bool
	// Follows marks an equal part of a project. The destination's copy becomes the current one.
	Follows bool
	// Guarded says that the plan has looked for the destination's own data in a carried place, and Own that there is some.
	Guarded, Own bool
	Parents      []Directory // of a Guarded place, outer ones first
	// Volume names a place that is copied in place. Pinned are its files that containers mount or cover, relative to it.
	Volume string
	Pinned []string
	Links  map[string]string // its symbolic links that lead to the sources of mounts, likewise, with their targets

	name        string // in the table, if not its path
	measured    bool
	advisory    bool     // it stays even if it differs
	needed      bool     // the destination must have it, even if it is empty
	immovable   bool     // it cannot be carried whole
	obstacle    string   // why it is not carried unasked
	configured  bool     // a unit only reads it
	likelyOwner string   // another workload
	differing   []string // some files of an undecided place
	conflict    string   // a file of the destination's own in a carried place
}

// A Plan has the class of each place. It travels from preflight to both sides of the migration.
type Plan struct {
	Name, Command string
	Labels        []string
	// Compared says that the destination has answered, and Released that it or the coordinator is too old to.
	Compared, Released bool
	Began              int64 // Unix nanoseconds
	Filter             Filter
	Places             []*Place
	Frontiers          []Frontier
	Open               []string // files in compared places that are left to the engine, and so must stay open
	Answers            Answers
}

// A Result is what preflight reports of a plan.
type Result struct {
	*Plan
	Blockers, Warnings []migrate.Finding
}

// Encode returns the form in which a plan travels.
func (p *Plan) Encode() ([]byte, error) { return encode(p) }

// Decode is the reverse of Encode.
func Decode(data []byte) (*Plan, error) { return decode[Plan](data) }

// Of returns the places of a class, apart from the managed ones. The plan may be nil.
func (p *Plan) Of(class migrate.DataClass) []*Place {
	if p == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(p.Places), func(place *Place) bool { return place.Class != class || place.Path == "" })
}

// Accounts reports a path that is carried or compared.
func (p *Plan) Accounts(path string) bool {
	return slices.ContainsFunc(p.Places, func(place *Place) bool {
		return place.Path != "" && !place.advisory && place.Class != migrate.DataStays && place.Class != migrate.DataShared && place.Contains(path)
	})
}

// Table returns the places for people, the undecided ones first.
func (p *Plan) Table() (rows []migrate.DataPlace) {
	for _, place := range p.Places {
		row := migrate.DataPlace{Path: place.String(), Class: place.Class, Reason: place.Reason, Measured: place.measured, Files: place.Ours.Files, Bytes: place.Ours.Bytes}
		rows = append(rows, row)
	}
	order := []migrate.DataClass{migrate.DataUndecided, migrate.DataCarried, migrate.DataShared, migrate.DataEqual, migrate.DataStays}
	slices.SortFunc(rows, func(a, b migrate.DataPlace) int {
		return cmp.Or(slices.Index(order, a.Class)-slices.Index(order, b.Class), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Reason, b.Reason))
	})
	return slices.Compact(rows)
}

func (p *Place) String() string {
	switch {
	case p.name != "":
		return p.name
	case p.Flat || len(p.Only) > 1:
		return "files in " + p.Path
	}
	return p.Paths()[0]
}

// A planner makes one Plan.
type planner struct {
	Result
	*walker
	request      *Request
	declarations []declaration
	remembered   map[string]string // the file that has each earlier answer
	theirMounts  []string
	links        []string
	mu           sync.Mutex // guards the results during a search
}

// Make plans the storage of a workload.
func Make(ctx context.Context, r *Request) (Result, error) {
	route := migrate.HintRoute
	if r.Link.To != "" {
		route = "--from " + r.Link.From + " --to " + r.Link.To
	}
	p := &planner{request: r, remembered: make(map[string]string)}
	p.Plan = &Plan{Name: r.Name, Labels: r.Labels, Command: r.Command + " " + route, Began: time.Now().Add(-tick).UnixNano()}
	if err := p.readFiles(); err != nil {
		p.block(migrate.CodeWorkload, "correct or remove that file on the source", "cannot plan the storage of %s: %v", r.Name, err)
		return p.Result, nil
	}
	p.warnOfMissing(r.Given.Leave)
	defer p.reportProgress(ctx)()
	for _, step := range []func(context.Context) error{p.greet, p.searchUnits, p.classifyBinds, p.probeClaims, p.settle, p.checkLinks} {
		if err := step(ctx); err != nil {
			return p.Result, fmt.Errorf("planning the storage of %s: %w", r.Name, err)
		}
	}
	return p.Result, nil
}

// readFiles reads the declarations and the earlier answers.
func (p *planner) readFiles() (err error) {
	r := p.request
	if p.declarations, err = readDeclarations(r.Declarations); err != nil {
		return err
	}
	for _, d := range p.own(append([]string{r.Group}, r.Labels...)...) {
		p.Filter.Names = append(p.Filter.Names, slices.DeleteFunc(slices.Clone(d.Leave), func(pattern string) bool { return !isName(pattern) })...)
	}
	for _, label := range r.Labels {
		file := answersFile(r.AnswersDir, label)
		earlier, err := readAnswers(file)
		if err != nil {
			return err
		}
		p.Answers.override(earlier)
		for _, path := range slices.Concat(earlier.Carry, earlier.Leave) {
			p.remembered[path] = file
		}
	}
	p.Answers.override(r.Given)
	for _, path := range slices.Concat(r.Given.Carry, r.Given.Leave) {
		delete(p.remembered, path)
	}
	p.Filter.Packages = len(r.Units) > 0
	p.walker, err = newWalker(p.Filter)
	return err
}

// own returns the declarations of some workloads.
func (p *planner) own(labels ...string) []declaration {
	return slices.DeleteFunc(slices.Clone(p.declarations), func(d declaration) bool { return !d.appliesTo(labels...) })
}

func (p *planner) reportProgress(ctx context.Context) (stop func()) {
	var reporting sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	reporting.Go(func() {
		for report := p.request.Link.Searched; report != nil && wait.Sleep(ctx, 500*time.Millisecond); {
			report(p.searched.Load())
		}
	})
	return func() {
		cancel()
		reporting.Wait()
	}
}

// greet finds out whether the destination answers queries.
func (p *planner) greet(ctx context.Context) error {
	if p.Released = p.request.Link.Ask == nil; p.Released {
		return nil
	}
	switch a, err := p.ask(ctx, &query{Mounts: true}); {
	case err == nil:
		p.Compared, p.theirMounts = true, a.Mounts
	case errors.Is(err, errors.ErrUnsupported):
		p.Released = true
	case !errors.Is(err, engine.ErrNoDestination):
		return err
	}
	return nil
}

func (p *planner) ask(ctx context.Context, q *query) (*answer, error) {
	q.Filter = p.Filter
	data, err := encode(q)
	if err == nil {
		data, err = p.request.Link.Ask(ctx, data)
	}
	if err != nil {
		return nil, err
	}
	a, err := decode[answer](data)
	if err == nil && (len(a.Probes) != len(q.Probe) || len(a.Summaries) != len(q.Summarize) || len(a.Digests) != len(q.Digest)) {
		return nil, errors.New("the destination's answer is incomplete")
	}
	return a, err
}

// askBoth has both hosts answer a query at the same time.
func (p *planner) askBoth(ctx context.Context, q query) (ours, theirs *answer, err error) {
	var asking errgroup.Group
	asking.Go(func() (err error) {
		ours, err = Server{}.answer(ctx, p.walker, &q)
		return err
	})
	theirs, err = p.ask(ctx, new(q))
	err = cmp.Or(asking.Wait(), err)
	return ours, theirs, err
}

func (p *planner) add(place *Place) *Place {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Places = append(p.Places, place)
	return place
}

// neighbourIn returns the sentence about a workload that stays and uses a path or a part of it, or "".
func (p *planner) neighbourIn(path string) (sentence string) {
	for used, about := range p.request.Neighbours {
		if below(path, used) {
			sentence = max(sentence, about)
		}
	}
	return sentence
}
