package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"sync"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// An order is a call of an agent, as it crosses.
type order struct {
	method  string
	to      int // 0: the source, 1: the destination
	request proto.Message
}

// wholeMove are the orders of a move with a service address, and some beside it.
func wholeMove(t testing.TB) []order {
	t.Helper()
	ref, token, addresses := &migratev1.Ref{Migration: "m", Epoch: 5}, []byte("0123456789abcdef"), []string{"10.0.0.7/24"}
	m := fakeInventory(pid)
	m.Addresses = []netip.Prefix{netip.MustParsePrefix(addresses[0])}
	encoded, err := m.Encode()
	if err != nil {
		t.Fatal(err)
	}
	commit := &migratev1.DecideRequest{Ref: ref, Decision: migratev1.Decision_DECISION_COMMIT, Reason: "because", AddressesIndex: 2}
	return []order{
		{"CheckAddress", 0, &migratev1.CheckAddressRequest{Prefix: addresses[0]}},
		{"SetAddresses", 0, &migratev1.SetAddressesRequest{Index: 1, Prefixes: addresses}},
		{"Inspect", 0, &migratev1.InspectRequest{Ref: ref, Pid: pid, Options: &migratev1.Options{MaxRounds: 3}, ServiceAddresses: addresses}},
		{"Reserve", 1, &migratev1.ReserveRequest{Ref: ref, SourceHost: "host-0", Inventory: encoded, Token: token, InventoryAgeNs: 1}},
		{"Start", 0, &migratev1.StartRequest{Ref: ref, Pid: pid, DestinationHost: "host-1", PageAddress: "there", Token: token, Addresses: addresses}},
		{"Freeze", 0, &migratev1.FreezeRequest{Ref: ref}},
		{"Decide", 1, commit},
		{"Decide", 0, commit},
		{"Dispose", 0, &migratev1.DisposeRequest{Ref: ref, AddressesIndex: 2}},
		{"PassOn", 0, &migratev1.PassOnRequest{Connections: []*migratev1.Connection{{Local: "10.0.0.1:80", Remote: "[fd00::2]:9"}}, Addresses: []string{"10.0.0.3"}}},
		{"Forget", 0, &migratev1.ForgetRequest{Ref: ref}},
		{"Forget", 1, &migratev1.ForgetRequest{Ref: ref}},
	}
}

// FuzzOrders puts any order into a move, after some of its steps, and goes on with the others. The order is answered by what can be
// sent; if it is not understood it changes nothing; and the next agents can read the journals. What is said in Talk, a stream,
// is package checkpoint's to try.
func FuzzOrders(f *testing.F) {
	steps := wholeMove(f)
	methods := migratev1.Agent_ServiceDesc.Methods
	for i, m := range methods {
		f.Add(uint8(0), uint8(i), false, []byte(nil))
		for at, o := range steps {
			if o.method == m.MethodName {
				f.Add(uint8(at), uint8(i), o.to == 1, marshal(f, o.request))
			}
		}
	}
	abort := marshal(f, &migratev1.DecideRequest{Ref: &migratev1.Ref{Migration: "m", Epoch: 5}, Decision: migratev1.Decision_DECISION_ABORT})
	undecided := uint8(slices.IndexFunc(steps, func(o order) bool { return o.method == "Decide" }))
	f.Add(undecided, uint8(methodIndex("Decide")), false, abort)
	f.Add(undecided, uint8(methodIndex("Decide")), true, abort)
	f.Add(uint8(0), uint8(methodIndex("RunHook")), false, marshal(f, &migratev1.RunHookRequest{Program: "hook", Point: string(migrate.Points[0])}))
	f.Fuzz(func(t *testing.T, after, method uint8, toDestination bool, request []byte) {
		synctest.Test(t, func(t *testing.T) {
			hosts := newClosedHosts(t)
			before, to := int(after)%(len(steps)+1), hosts[0]
			if toDestination {
				to = hosts[1]
			}
			for _, o := range steps[:before] {
				if err := hosts[o.to].call(o.method, marshal(t, o.request)); err != nil {
					t.Fatalf("%s: %v", o.method, err)
				}
			}
			was := to.state()
			err := to.call(methods[int(method)%len(methods)].MethodName, request)
			refused := slices.Contains([]codes.Code{codes.InvalidArgument, codes.Unimplemented, codes.NotFound}, status.Code(err))
			if is := to.state(); refused && is != was {
				t.Errorf("%v, yet\n%s\nhas become\n%s", err, was, is)
			}
			for _, o := range steps[before:] {
				if err := hosts[o.to].call(o.method, marshal(t, o.request)); err != nil && refused {
					t.Errorf("%s after an order that was refused: %v", o.method, err)
				}
			}
			if refused {
				hosts[0].must(map[int]string{})
				hosts[1].must(map[int]string{pid: "running"})
			}
			for _, h := range hosts {
				h.close()
			}
			for _, h := range hosts {
				h.start()
			}
			synctest.Wait()
		})
	})
}

func methodIndex(name string) int {
	return slices.IndexFunc(migratev1.Agent_ServiceDesc.Methods, func(m grpc.MethodDesc) bool { return m.MethodName == name })
}

func marshal(t testing.TB, m proto.Message) []byte {
	t.Helper()
	data, err := proto.Marshal(m)
	if err != nil {
		t.Fatalf("%v: %v", m, err)
	}
	return data
}

// A closedHost has an agent that reaches nothing but its fake machine, a store in memory and the other such host.
type closedHost struct {
	*machine
	store *memoryStore
	other *closedHost
	agent *Agent
}

func newClosedHosts(t *testing.T) [2]*closedHost {
	t.Helper()
	hosts := [2]*closedHost{{machine: newMachine(t, "host-0", pid)}, {machine: newMachine(t, "host-1")}}
	for i, h := range hosts {
		h.store, h.other = &memoryStore{t: t, files: fstest.MapFS{}}, hosts[1-i]
		h.start()
		t.Cleanup(h.close)
	}
	return hosts
}

func (h *closedHost) start() {
	h.t.Helper()
	agent, err := New(Config{
		Host: h.name, Source: fakeSource{h.machine}, Target: fakeTarget{h.machine}, Addresses: fakeAddresses{h.machine}, Guests: fakeGuests{h.machine},
		Logger: slog.New(slog.DiscardHandler),
	}, h.store, Surroundings{
		Ask: func(ctx context.Context, call func(context.Context, migratev1.CoordinatorClient) error) error {
			return call(ctx, undecided{})
		},
		Dial:   h.dial,
		Glance: func(int, string) (Inspection, bool) { return Inspection{}, true },
	})
	if err != nil {
		h.t.Fatal(err)
	}
	h.agent = agent
}

// undecided is a coordinator that tells how far the log has come, and nothing of any migration.
type undecided struct{}

var errNoLeader = status.Error(codes.Unavailable, "no leader")

func (undecided) Report(context.Context, *migratev1.ReportRequest, ...grpc.CallOption) (*migratev1.ReportResponse, error) {
	return nil, errNoLeader
}

func (undecided) Decision(_ context.Context, req *migratev1.DecisionRequest, _ ...grpc.CallOption) (*migratev1.DecisionResponse, error) {
	if req.GetRef().GetMigration() != "" {
		return nil, errNoLeader
	}
	return &migratev1.DecisionResponse{}, nil
}

func (h *closedHost) close() {
	if err := h.agent.Close(); err != nil {
		h.t.Error(err)
	}
}

func (h *closedHost) dial(_ context.Context, host, _ string) (net.Conn, error) {
	if host != h.other.name {
		return nil, errors.New("no such host")
	}
	here, there := net.Pipe()
	agent := h.other.agent
	go func() {
		if agent.Greet(there, h.name) != nil {
			there.Close()
		}
	}()
	return here, nil
}

// call gives an order as gRPC would, and returns when all is done that can be.
func (h *closedHost) call(method string, request []byte) error {
	h.t.Helper()
	defer synctest.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	handle := migratev1.Agent_ServiceDesc.Methods[methodIndex(method)].Handler
	resp, err := handle(h.agent.Orders(), ctx, func(into any) error {
		if err := proto.Unmarshal(request, into.(proto.Message)); err != nil {
			return status.Error(codes.InvalidArgument, err.Error())
		}
		return nil
	}, nil)
	if err == nil {
		marshal(h.t, resp.(proto.Message))
	} else if status.Code(err) == codes.Unknown {
		h.t.Errorf("%s fails without a code: %v", method, err)
	}
	return err
}

// state is what the host has, and its journal.
func (h *closedHost) state() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.store.mu.Lock()
	defer h.store.mu.Unlock()
	files := make(map[string]string)
	for name, f := range h.store.files {
		files[name] = string(f.Data)
	}
	return fmt.Sprint(h.processes, h.addresses, h.silent, h.passed, files)
}

// A memoryStore takes no names but those that a journal has.
type memoryStore struct {
	t     *testing.T
	mu    sync.Mutex
	files fstest.MapFS
}

var journalName = regexp.MustCompile(`^(addresses|(migrations|inspections)/[\w-]{1,80})\.json$`)

func (s *memoryStore) Open(name string) (fs.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.files.Open(name)
}

func (s *memoryStore) Write(name string, content []byte) error {
	if !journalName.MatchString(name) {
		s.t.Errorf("%q is written", name)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[name] = &fstest.MapFile{Data: content}
	return nil
}

func (s *memoryStore) Remove(name string) error {
	if !journalName.MatchString(name) {
		s.t.Errorf("%q is removed", name)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.files, name)
	return nil
}
