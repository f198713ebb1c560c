package worker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/migrate"
)

// connected returns both ends of a connection, and a function that breaks it.
func connected(t *testing.T) (a, b *peer, hangUp func()) {
	t.Helper()
	left, theirs, err := socketPair()
	if err != nil {
		t.Fatal(err)
	}
	defer theirs.Close()
	right, err := net.FileConn(theirs)
	if err != nil {
		t.Fatal(err)
	}
	a, b, hangUp = newPeer(left), newPeer(right), func() { right.Close() }
	go a.read(left)
	go b.read(right)
	t.Cleanup(func() { left.Close(); hangUp() })
	return a, b, hangUp
}

func TestErrorsCrossTheBoundary(t *testing.T) {
	agent, worker, hangUp := connected(t)
	blockers := []migrate.Finding{{Code: migrate.CodeWorkload, Detail: "what", Hint: "how"}}
	serve(worker, callStart, func(context.Context, sourceRequest) error { return local.Blocked(blockers) })
	if blocked, ok := errors.AsType[*engine.BlockedError](notify(t.Context(), agent, callStart, sourceRequest{})); !ok || !slices.Equal(blocked.Blockers, blockers) {
		t.Errorf("blockers arrive as %v", blocked)
	}

	// A cancelled call still waits for its answer.
	ctx, cancel := context.WithCancelCause(t.Context())
	serve(worker, callRun, func(ctx context.Context, _ endpoints) error {
		cancel(errors.New("aborted"))
		<-ctx.Done()
		return fmt.Errorf("undone after: %w", context.Cause(ctx))
	})
	if err := notify(ctx, agent, callRun, endpoints{}); err == nil || err.Error() != "undone after: aborted" {
		t.Errorf("a cancelled call returns %v", err)
	}

	serve(worker, callRelease, func(context.Context, none) error { hangUp(); return nil })
	if err := notify(t.Context(), agent, callRelease, false); !errors.Is(err, errGone) {
		t.Errorf("a call of a dying worker returns %v", err)
	}
}

func TestBodies(t *testing.T) {
	checkBody(t, []firewall.Request{{Family: 5, Table: "hold", Create: true, Changes: []firewall.EncodedChange{{Operation: 12, Flags: 1, Plain: []byte{0xff}}}}})
	checkBody(t, tablesResult{Errno: 2})
	checkBody(t, migrate.Measured{Rounds: []migrate.Round{{N: 1, MS: 0.1, Frozen: true}}, PhasesMS: map[string]float64{"dump": 0.3}, Bytes: 1 << 40})
}

func checkBody[T any](t *testing.T, want T) {
	t.Helper()
	var got T
	body, err := encodeBody(&want)
	if err := errors.Join(err, decodeBody(body, &got)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

// A worker that died before its first plan has changed nothing, and is not replaced.
func TestRecoveryWithoutPlan(t *testing.T) {
	out, err1 := new(Sender).Recover(t.Context(), nil, nil)
	in, err2 := new(Receiver).Recover(t.Context(), nil, nil)
	_, err3 := out.Resume(t.Context())
	if err := errors.Join(err1, err2, err3, in.Release(t.Context())); err != nil {
		t.Error(err)
	}
	if _, err := out.Dispose(t.Context()); err == nil {
		t.Error("a copy that was never frozen is disposed of")
	}
	if _, err := in.Commit(t.Context(), func() {}); err == nil {
		t.Error("a skeleton that was never created is committed")
	}
}
