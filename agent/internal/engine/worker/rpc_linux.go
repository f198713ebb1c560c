package worker

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"

	"github.com/fxamacker/cbor/v2"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/migrate"
)

// errGone says that the other process has exited.
var errGone = errors.New("the worker process has exited")

// A frame is a request, its cancellation or its reply. Both sides number their own requests.
type frame struct {
	ID       uint64
	Method   string // empty in a reply
	Cancel   bool
	Body     []byte
	Error    string
	Blockers []migrate.Finding
	Thawed   bool // the error is engine.ErrThawed
}

// A peer makes and serves calls on one connection. Each request is served by its own goroutine.
type peer struct {
	gone chan struct{}

	sending sync.Mutex
	encoder *gob.Encoder

	mu       sync.Mutex
	last     uint64
	waiting  map[uint64]chan frame
	serving  map[uint64]context.CancelCauseFunc
	handlers map[string]func(context.Context, []byte) ([]byte, error)
}

func newPeer(w io.Writer) *peer {
	return &peer{
		gone: make(chan struct{}), encoder: gob.NewEncoder(w), waiting: make(map[uint64]chan frame),
		serving: make(map[uint64]context.CancelCauseFunc), handlers: make(map[string]func(context.Context, []byte) ([]byte, error)),
	}
}

func (p *peer) send(f frame) error {
	p.sending.Lock()
	defer p.sending.Unlock()
	return p.encoder.Encode(f)
}

// read dispatches frames until the connection ends.
func (p *peer) read(r io.Reader) {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	defer close(p.gone)
	for decoder := gob.NewDecoder(r); ; {
		var f frame
		if decoder.Decode(&f) != nil {
			return
		}
		p.mu.Lock()
		switch {
		case f.Cancel && p.serving[f.ID] != nil:
			p.serving[f.ID](errors.New(f.Error))
		case f.Cancel:
		case f.Method != "":
			ctx, cancel := context.WithCancelCause(ctx)
			p.serving[f.ID] = cancel
			go p.serve(ctx, f, p.handlers[f.Method])
		case p.waiting[f.ID] != nil:
			p.waiting[f.ID] <- f
		}
		p.mu.Unlock()
	}
}

// serve does not cancel ctx on return: the engine goes on using the context of Receive.
func (p *peer) serve(ctx context.Context, request frame, handler func(context.Context, []byte) ([]byte, error)) {
	reply, err := frame{ID: request.ID}, fmt.Errorf("unexpected call of %s", request.Method)
	if handler != nil {
		reply.Body, err = handler(ctx, request.Body)
	}
	if err != nil {
		reply.Error, reply.Thawed = err.Error(), errors.Is(err, engine.ErrThawed)
	}
	if blocked, ok := errors.AsType[*engine.BlockedError](err); ok {
		reply.Blockers = blocked.Blockers
	}
	p.mu.Lock()
	delete(p.serving, request.ID)
	p.mu.Unlock()
	_ = p.send(reply) // read notices a broken connection
}

// roundTrip waits for the reply even after ctx has ended, so that the two sides never act at the same time.
func (p *peer) roundTrip(ctx context.Context, request frame) (frame, error) {
	replies := make(chan frame, 1)
	p.mu.Lock()
	p.last++
	request.ID, p.waiting[p.last] = p.last, replies
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.waiting, request.ID)
	}()
	if p.send(request) != nil {
		return frame{}, errGone
	}
	defer context.AfterFunc(ctx, func() { _ = p.send(frame{ID: request.ID, Cancel: true, Error: context.Cause(ctx).Error()}) })()
	select {
	case reply := <-replies:
		return reply, nil
	case <-p.gone:
		if len(replies) > 0 {
			return <-replies, nil
		}
		return frame{}, errGone
	}
}

// none is the argument or result of a call that has none.
type none bool

// encodeBody avoids gob for the types of most calls in the freeze, because a new encoder and decoder are slow.
func encodeBody(value any) ([]byte, error) {
	switch v := value.(type) {
	case *none:
		return nil, nil
	case *bool:
		return strconv.AppendBool(nil, *v), nil
	case *[]byte:
		return *v, nil
	case *[]firewall.Request, *tablesResult, *migrate.Measured:
		return cbor.Marshal(v)
	}
	var body bytes.Buffer
	err := gob.NewEncoder(&body).Encode(value)
	return body.Bytes(), err
}

func decodeBody(body []byte, value any) (err error) {
	switch v := value.(type) {
	case *none:
	case *bool:
		*v, err = strconv.ParseBool(string(body))
	case *[]byte:
		*v = body
	case *[]firewall.Request, *tablesResult, *migrate.Measured:
		err = cbor.Unmarshal(body, v)
	default:
		err = gob.NewDecoder(bytes.NewReader(body)).Decode(value)
	}
	return err
}

// A method is a call between the agent and its worker, in either direction.
type method[In, Out any] string

func (m method[In, Out]) call(ctx context.Context, p *peer, in In) (out Out, err error) {
	body, err := encodeBody(&in)
	if err != nil {
		return out, fmt.Errorf("encoding the call of %s: %w", m, err)
	}
	reply, err := p.roundTrip(ctx, frame{Method: string(m), Body: body})
	if err == nil && len(reply.Body) > 0 {
		err = decodeBody(reply.Body, &out)
	}
	switch {
	case len(reply.Blockers) > 0:
		return out, local.Blocked(reply.Blockers)
	case reply.Thawed:
		return out, engine.ErrThawed
	case reply.Error != "":
		return out, errors.New(reply.Error)
	}
	return out, err
}

func (m method[In, Out]) handle(p *peer, f func(context.Context, In) (Out, error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handlers[string(m)] = func(ctx context.Context, data []byte) ([]byte, error) {
		var in In
		if err := decodeBody(data, &in); err != nil {
			return nil, fmt.Errorf("decoding the call of %s: %w", m, err)
		}
		out, err := f(ctx, in)
		body, encodeErr := encodeBody(&out)
		return body, errors.Join(err, encodeErr)
	}
}

// notify calls a method that has no result.
func notify[In any](ctx context.Context, p *peer, m method[In, none], in In) error {
	_, err := m.call(ctx, p, in)
	return err
}

// serve handles such a method.
func serve[In any](p *peer, m method[In, none], f func(context.Context, In) error) {
	m.handle(p, func(ctx context.Context, in In) (none, error) { return false, f(ctx, in) })
}
