package logline

import (
	"context"
	"log/slog"
	"sync/atomic"

	"golang.org/x/time/rate"
)

// Sparing is for a log whose lines others can cause. It passes on 1,000 at once and then one a second, with the number of those left out before.
func Sparing(l *slog.Logger) *slog.Logger {
	return slog.New(sparing{l.Handler(), rate.NewLimiter(1, 1000), new(atomic.Int64)})
}

type sparing struct {
	slog.Handler
	lines   *rate.Limiter
	leftOut *atomic.Int64
}

func (s sparing) Handle(ctx context.Context, r slog.Record) error {
	if !s.lines.Allow() {
		s.leftOut.Add(1)
		return nil
	}
	if n := s.leftOut.Swap(0); n > 0 {
		r = r.Clone()
		r.AddAttrs(slog.Int64("left_out", n))
	}
	return s.Handler.Handle(ctx, r)
}

func (s sparing) WithAttrs(attrs []slog.Attr) slog.Handler {
	s.Handler = s.Handler.WithAttrs(attrs)
	return s
}

func (s sparing) WithGroup(name string) slog.Handler {
	s.Handler = s.Handler.WithGroup(name)
	return s
}
