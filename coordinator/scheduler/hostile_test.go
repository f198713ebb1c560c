package scheduler

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A liar is host-a's agent, and as much of a log as a look at it takes.
type liar struct {
	migratev1.AgentClient
	Log
	along []string
	err   error
	bytes []byte // of its answer to Reserve
}

const own, foreign = "10.0.0.100/24", "10.0.0.101/24"

func (l liar) Agent(string) (migratev1.AgentClient, error) { return l, nil }

func (l liar) Inspect(context.Context, *migratev1.InspectRequest, ...grpc.CallOption) (*migratev1.InspectResponse, error) {
	return &migratev1.InspectResponse{Addresses: l.along}, l.err
}

func (l liar) Reserve(context.Context, *migratev1.ReserveRequest, ...grpc.CallOption) (*migratev1.ReserveResponse, error) {
	var resp migratev1.ReserveResponse
	return &resp, proto.Unmarshal(l.bytes, &resp)
}

func (liar) Addresses() ([]migrate.Address, uint64) {
	return []migrate.Address{{Prefix: netip.MustParsePrefix(own), Host: "host-a"}, {Prefix: netip.MustParsePrefix(foreign), Host: "host-c"}}, 2
}

func (l liar) look(t *testing.T) found {
	t.Helper()
	var f found
	New(l, l, nil, nil, DefaultTiming(), func(string) {}, slog.New(slog.DiscardHandler)).lookAtSource(t.Context(), look{pid: 7, from: "host-a"}, &f)
	return f
}

// Addresses go into the log, in which each server makes a finding of each that is wrong while all other migrations wait.
func TestAddressesThatWereNotOffered(t *testing.T) {
	if f := (liar{along: []string{own}}).look(t); len(f.addresses) != 1 || len(f.blockers) != 0 {
		t.Errorf("its own: %+v", f)
	}
	for _, along := range [][]string{{foreign}, slices.Repeat([]string{own}, 100_000)} {
		if f := (liar{along: along}).look(t); len(f.addresses) != 0 || len(f.blockers) != 1 {
			t.Errorf("%d addresses go along, with the blockers %v", len(f.addresses), f.blockers)
		}
	}
}

// The log takes no text but UTF-8, and what it does not take is written again for ever. gRPC sees to that in messages, not in errors.
func TestErrorThatIsNoText(t *testing.T) {
	if f := (liar{err: status.Error(codes.Internal, "\xff")}).look(t); len(f.blockers) != 1 || !utf8.ValidString(f.blockers[0].Detail) {
		t.Errorf("blockers %q", f.blockers)
	}
}

// Whatever a destination answers to the order to reserve: the log takes it, and a reservation is not forgotten unless it was refused.
func FuzzReservation(f *testing.F) {
	long := strings.Repeat("é", maxText)
	for _, m := range []*migratev1.ReserveResponse{
		{PageAddress: long, Pid: 8}, {Pid: -1}, {Blockers: []*migratev1.Finding{{Code: long, Detail: long, Hint: long}}, Warnings: []*migratev1.Finding{{}}},
	} {
		data, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var found found
		l := liar{bytes: data}
		s := New(l, l, nil, nil, DefaultTiming(), func(string) {}, slog.New(slog.DiscardHandler))
		s.lookAtTarget(t.Context(), look{ref: &migratev1.Ref{}, pid: 7, from: "host-b", to: "host-a"}, inventory{encoded: []byte{0}}, &found)
		texts := []string{found.pageAddress}
		for _, b := range slices.Concat(found.blockers, found.warnings) {
			texts = append(texts, string(b.Code), b.Detail, b.Hint)
		}
		unfit := func(text string) bool { return len(text) > maxText+100 || !utf8.ValidString(text) }
		if found.toPID < 0 || !found.reserved && len(found.blockers) == 0 || slices.ContainsFunc(texts, unfit) {
			t.Errorf("%+v", found)
		}
	})
}
