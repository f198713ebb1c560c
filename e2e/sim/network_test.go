package sim

import (
	"context"
	"path"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/e2e/sim/seeded"
)

// network is the world's.
type network struct {
	// One in so many messages; 0: none.
	loses, doubles, delays int

	cuts  map[[2]*node]int // from, to
	wires []*wire
	calls int // on their way, but those that only say that somebody is there
}

// longestDelay is more than TCP allows, and enough for a message to meet a daemon's next life.
const longestDelay = 12 * time.Second

func (w *world) reaches(from, to *node) bool {
	return w.cuts[[2]*node{from, to}] == 0 && !from.off && !to.off
}

// travel takes as long as a message does, and reports whether it arrives. If not, it takes until that is noticed.
func (w *world) travel(from, to *node) bool {
	takes := w.upTo(time.Millisecond)
	switch {
	case !w.reaches(from, to):
		sleep(w.ctx, w.upTo(10*time.Second))
		return false
	case w.oneIn(w.loses):
		w.result.Faults["message lost"]++
		sleep(w.ctx, w.upTo(100*time.Millisecond))
		return false
	case w.oneIn(w.delays):
		w.result.Faults["message late"]++
		takes = w.upTo(pick(w, 20*time.Millisecond, 300*time.Millisecond, 300*time.Millisecond, longestDelay))
	}
	return sleep(w.ctx, takes)
}

var errUnavailable = status.Error(codes.Unavailable, "the connection has failed")

// call has another daemon answer. A call without a name is no step, as there are too many: raft's heartbeats.
func (l *life) call(ctx context.Context, to *node, name string, answer func(context.Context, *life) (any, error)) (any, error) {
	type reply struct {
		value any
		err   error
	}
	if name != "" && l.step("calls "+to.name+": "+name) != nil || l.dead() {
		return nil, errUnavailable
	}
	w, replies := l.w, make(chan reply, 2)
	deadline, limited := ctx.Deadline()
	patience := time.Until(deadline) // which begins anew where it arrives, as gRPC's does
	serve := func(there *life) reply {
		seeded.Become(&there.process)
		defer seeded.Become(nil)
		there.serving.Add(1)
		defer there.serving.Done()
		if name == "" {
			value, err := answer(there.ctx, there)
			return reply{value, err}
		}
		ctx := there.ctx
		if limited {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, patience)
			defer cancel()
		}
		if err := there.step("is called: " + name); err != nil {
			return reply{}
		}
		if there.serves == nil {
			return reply{err: errUnavailable}
		}
		value, err := answer(ctx, there)
		_ = there.step("answers: " + name) // who is dead does not
		return reply{value, err}
	}
	deliver := func() {
		if name != "" {
			w.calls++
			defer func() { w.calls-- }()
		}
		r := reply{err: errUnavailable}
		if w.travel(l.node, to) {
			if there := to.life; there != nil && there.serves != nil {
				if served := serve(there); !there.dead() && w.travel(to, l.node) {
					r = served
				}
			}
		}
		replies <- r
	}
	w.spawn(deliver)
	if w.oneIn(w.doubles) {
		w.result.Faults["message twice"]++
		w.spawn(deliver)
	}
	select {
	case r := <-replies:
		return r.value, r.err
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
}

// A channel leads the clients that gRPC generates to the service of another daemon.
type channel struct {
	grpc.ClientConnInterface // there are no streams
	from                     *life
	to                       *node
	service                  *grpc.ServiceDesc
}

func (c channel) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	sent, err := proto.Marshal(request.(proto.Message))
	if err != nil {
		return err
	}
	for _, m := range c.service.Methods {
		if m.MethodName != path.Base(method) {
			continue
		}
		name := m.MethodName
		if c.from.w.story != nil { // which has no part in the digest
			c.from.logger.Info(name, "request", strings.ToValidUTF8(clip(request), "?"))
		}
		answer, err := c.from.call(ctx, c.to, name, func(ctx context.Context, there *life) (any, error) {
			return m.Handler(there.serves, ctx, func(into any) error { return proto.Unmarshal(sent, into.(proto.Message)) }, nil)
		})
		if err != nil {
			return status.Convert(err).Err()
		}
		proto.Merge(response.(proto.Message), answer.(proto.Message))
		return nil
	}
	return status.Error(codes.Unimplemented, method)
}

func clip(message any) string {
	text := message.(interface{ String() string }).String()
	return text[:min(len(text), 100)]
}
