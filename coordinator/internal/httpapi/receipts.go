package httpapi

// Who repeats a DELETE whose answer was lost with a leader finds nothing to remove. So if he has given it an Idempotency-Key, its answer is
// written into the log before anything is removed, and is given again if that is gone, or something else has its name by now.

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
)

// Receipts are kept for an hour, or until there are so many later ones.
const (
	receiptLifetime = time.Hour
	maxReceipts     = 256
)

// removing is a DELETE of something with a name.
type removing struct {
	Name string `path:"name" maxLength:"63"`
	Key  string `header:"Idempotency-Key" maxLength:"200" doc:"Retries with the same key return the same response"`
}

// A receipt is the place in the log for the answer to one request.
type receipt[T any] struct {
	table settings.Table[settings.Receipt]
	name  string // empty: the request has no key
}

// receiptOf is that of this requester's request to remove something: others cannot read it by guessing the key.
func receiptOf[T any](ctx context.Context, s *Server, kind, name, key string) receipt[T] {
	if key == "" {
		return receipt[T]{}
	}
	return receipt[T]{s.Settings.Receipts, scheduler.DigestOf(requesterOf(ctx).String(), kind, name, key)}
}

// read returns the answer that this request has had before.
func (r receipt[T]) read() (answer T, ok bool) {
	if r.name == "" {
		return answer, false
	}
	kept, ok := r.table.Find(r.name)
	return answer, ok && json.Unmarshal(kept.Answer, &answer) == nil
}

// write keeps the answer, and makes room for it.
func (r receipt[T]) write(ctx context.Context, answer T) error {
	if r.name == "" {
		return nil
	}
	text, err := json.Marshal(answer)
	if err != nil {
		return fmt.Errorf("encoding the idempotent response: %w", err)
	}
	all := r.table.All()
	slices.SortFunc(all, func(a, b settings.Receipt) int { return a.At.Compare(b.At) })
	for ; len(all) >= maxReceipts || len(all) > 0 && time.Since(all[0].At) > receiptLifetime; all = all[1:] {
		if err := r.table.Remove(ctx, all[0].Name); err != nil {
			return err
		}
	}
	return r.table.Put(ctx, r.name, settings.Receipt{Name: r.name, At: time.Now().UTC(), Answer: text})
}

// removeSetting answers a DELETE with what it has removed.
func removeSetting[T any](ctx context.Context, s *Server, kind string, in *removing, find func(name string) (T, bool), remove func(ctx context.Context, name string) error) (*document[T], error) {
	receipt := receiptOf[T](ctx, s, kind, in.Name, in.Key)
	was, there := find(in.Name)
	if before, repeated := receipt.read(); repeated && (!there || scheduler.DigestOf(before) != scheduler.DigestOf(was)) {
		return answer(before, nil)
	}
	if !there {
		return nil, newProblem(http.StatusNotFound, api.CodeNotFound, fmt.Sprintf("no such %s: %s", kind, in.Name))
	}
	if err := receipt.write(ctx, was); err != nil {
		return nil, problemOf(err)
	}
	return answer(was, remove(ctx, in.Name))
}
