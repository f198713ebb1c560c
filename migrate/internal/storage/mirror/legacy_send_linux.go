package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/pageserver"
)

// pieceBytes is the most content in one legacy entry, and the size from which a message is sent.
const pieceBytes = 1 << 20

// A LegacySender translates the operations of a Sender that has only layers into the second release's messages.
type LegacySender struct {
	*Sender
	indexed []string // the layers as the destination numbers them
	states  map[pageserver.SpaceID]*legacyState
}

// A legacyState is what the operations have said about a node.
type legacyState struct {
	meta       *fsmeta.Meta
	hash, size uint64 // of meta, and of the content
	target     string
	owed       bool // the destination's copy is out of date
}

// NewLegacySender replaces config.Send. indexed is image.Workload.Layers.
func NewLegacySender(config SenderConfig, indexed []string) *LegacySender {
	l := &LegacySender{indexed: indexed, states: make(map[pageserver.SpaceID]*legacyState)}
	config.Send = l.note
	l.Sender = NewSender(config)
	return l
}

// Outline returns one message with everything in the layers but regular files.
func Outline(ctx context.Context, layers Layers, indexed []string) (outline []byte, err error) {
	r := legacyRound{skip: func(string) bool { return true }, limit: math.MaxInt, send: func(m []byte) error {
		outline = m
		return nil
	}}
	err = r.run(ctx, NewLegacySender(SenderConfig{Layers: layers}, indexed))
	return outline, err
}

// Round sends what has changed since the last call, except the regular files for which skip is true.
func (l *LegacySender) Round(ctx context.Context, final bool, skip func(path string) bool, send func(message []byte) error) error {
	r := legacyRound{final: final, skip: skip, send: send, limit: pieceBytes}
	return r.run(ctx, l)
}

func (l *LegacySender) state(id pageserver.SpaceID) *legacyState {
	if l.states[id] == nil {
		l.states[id] = &legacyState{owed: true}
	}
	return l.states[id]
}

// note takes the place of the Receiver.
func (l *LegacySender) note(_ context.Context, message []byte, _ bool) ([]bool, error) {
	ops, err := decodeOps(message)
	for _, o := range ops {
		if o.Parent != 0 {
			l.state(o.Parent).owed = true
		}
		switch state := l.state(o.Node); o.Kind {
		case opCreate:
			state.target = o.Data
		case opLink:
			l.oweTree(l.nodes[o.Node])
		case opMeta:
			hash := hashMeta(o.Meta)
			state.meta, state.hash, state.owed = o.Meta, hash, state.owed || hash != state.hash
		case opResize:
			state.size, state.owed = o.Value, state.owed || o.Value != state.size
		case opPunch, opPrune:
			state.owed = true
		case opFree:
			delete(l.states, o.Node)
		case opRoot, opLayer, opUnlink, opBind, opAllocate, opReuse:
		}
	}
	return nil, err
}

// oweTree has a node sent again with all below it, as the format has no rename.
func (l *LegacySender) oweTree(n *node) {
	if n == nil { // freed since
		return
	}
	l.state(n.id).owed = true
	for _, child := range n.children {
		l.oweTree(child)
	}
}

type legacyRound struct {
	final bool
	skip  func(string) bool
	send  func([]byte) error
	limit int // bytes of a message

	*LegacySender
	root    int
	first   map[*node]string // the name under which each file was sent
	partial map[*node]bool   // nodes with a name that was left out
	batch   legacyMessage
	bytes   int
	changed bool
}

func (r *legacyRound) run(ctx context.Context, l *LegacySender) error {
	r.LegacySender, r.first, r.partial = l, make(map[*node]string), make(map[*node]bool)
	l.postponed = func(n *node) bool {
		return n.kind == unix.S_IFREG && !slices.ContainsFunc(n.links, func(l link) bool { return !r.skip(join(l.dir.path(), l.name)) })
	}
	runs, err := l.Survey(ctx, nil, r.final)
	if err != nil {
		return err
	}
	for _, run := range runs {
		l.state(run.Space).owed = true
	}
	var sent []*node
	for _, root := range l.roots {
		r.root = slices.Index(l.indexed, root.path())
		clear(r.first)
		if err := r.visit(root, "."); err != nil {
			return fmt.Errorf("copying %s: %w", root.path(), err)
		}
		for n := range r.first {
			sent = append(sent, n)
		}
	}
	for _, n := range sent { // only now, as a file can have names in several layers
		l.state(n.id).owed = r.partial[n]
	}
	if !r.changed {
		return nil
	}
	r.batch.Last = true
	return r.flush()
}

func (r *legacyRound) visit(n *node, path string) error {
	state := r.state(n.id)
	if state.meta == nil || n.kind == unix.S_IFDIR && !n.pruned || n.kind == unix.S_IFREG && state.owed && r.skip(filepath.Join(r.indexed[r.root], path)) {
		r.partial[n] = true // it is skipped, or has moved and a later round will find it
		return nil
	}
	names := slices.Sorted(maps.Keys(n.children))
	if state.owed {
		e := legacyEntry{Root: r.root, Path: path, Meta: *state.meta, Target: state.target, Names: slices.AppendSeq(slices.Clip(names), maps.Keys(n.kept))}
		if n.kind == unix.S_IFREG {
			e.Target = r.first[n]
		}
		switch err := r.addFile(n, e); {
		case errors.Is(err, errMoved) && !r.final:
			r.partial[n] = true
		case err != nil:
			return fmt.Errorf("%s: %w", path, err)
		case r.first[n] == "":
			r.first[n] = path
		}
	}
	for _, name := range names {
		if err := r.visit(n.children[name], filepath.Join(path, name)); err != nil {
			return err
		}
	}
	return nil
}

// addFile adds an entry, with the content if it has any.
func (r *legacyRound) addFile(n *node, e legacyEntry) error {
	if n.kind != unix.S_IFREG || e.Target != "" {
		return r.add(e)
	}
	for at := uint64(0); !e.End; at += pieceBytes {
		length := min(pieceBytes, n.size-at)
		buf := make([]byte, extent.RoundUp(length))
		missing, err := r.Read(n.id, []pageserver.Range{{First: pageserver.PageNo(at / extent.PageSize), Pages: uint64(len(buf)) / extent.PageSize}}, buf)
		if err == nil && len(missing) > 0 {
			err = errMoved
		}
		if e.Offset, e.Data, e.End = int64(at), buf[:length], at+length == n.size; err == nil {
			err = r.add(e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *legacyRound) add(e legacyEntry) error {
	const overhead = 64
	r.batch.Entries, r.changed = append(r.batch.Entries, e), true
	if r.bytes += len(e.Path) + len(e.Data) + overhead*(1+len(e.Names)); r.bytes < r.limit {
		return nil
	}
	return r.flush()
}

func (r *legacyRound) flush() error {
	message, err := r.batch.encode()
	if err != nil {
		return err
	}
	r.batch, r.bytes = legacyMessage{}, 0
	return r.send(message)
}
