package api

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"time"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

// A server sends something at least every KeepAlive; one that has been silent
// for longer than silence is taken for lost.
const (
	KeepAlive = 10 * time.Second
	silence   = 30 * time.Second
)

// Watch yields the report on a migration, at once and after each change, and
// ends after the one in which it is settled. Across a change of leaders it
// goes on by itself. An error is the last thing it yields.
func (c *Client) Watch(ctx context.Context, id string) iter.Seq2[migrate.Report, error] {
	return func(yield func(migrate.Report, error) bool) {
		path := func() string { return "/v1/migrations/" + url.PathEscape(id) + "/watch" }
		if err := follow(ctx, c, path, func(r migrate.Report) bool { return yield(r, nil) && !r.Settled }); err != nil {
			yield(migrate.Report{}, err)
		}
	}
}

// follow calls each with the events of one stream after the other, until it has had enough.
func follow[T any](ctx context.Context, c *Client, path func() string, each func(T) (more bool)) error {
	for more := true; ; {
		err := c.patiently(ctx, func(base string) error {
			return stream(ctx, c, base+path(), func(event T) bool {
				more = each(event)
				return more
			})
		})
		if err != nil || !more {
			return err
		}
		if !wait.Sleep(ctx, retryMin) {
			return ctx.Err()
		}
	}
}

// stream reads one connection's events. A stream that has yielded something
// and then broken off is no error: its successor is asked with new patience.
func stream[T any](ctx context.Context, c *Client, url string, each func(T) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lost := time.AfterFunc(silence, cancel)
	defer lost.Stop()
	resp, err := c.send(ctx, http.MethodGet, url, nil, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	told, ends := false, false
	err = readEvents(resp.Body, func(data []byte) (bool, error) {
		lost.Reset(silence)
		if len(data) == 0 {
			return true, nil
		}
		var event T
		if err := json.Unmarshal(data, &event); err != nil {
			return false, fmt.Errorf("reading an event: %w", err)
		}
		told = true
		r, isReport := any(event).(migrate.Report)
		ends = isReport && r.Settled
		return each(event), nil
	})
	if ends { // read to its end, it leaves its connection to the next request
		lost.Reset(time.Second)
		_, _ = io.Copy(io.Discard, resp.Body)
	}
	switch {
	case told:
		return nil
	case err == nil:
		err = errors.New("the coordinator closed the stream before the first event")
	}
	return again{err}
}

// maxEventBytes bounds a line of an event stream.
const maxEventBytes = MaxDocumentBytes

// readEvents reads a stream of server-sent events (WHATWG HTML, section 9.2)
// and calls event with the data of each, and with nothing for a comment, until
// it says that this is enough.
func readEvents(r io.Reader, event func(data []byte) (more bool, err error)) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxEventBytes)
	var data []byte
	for lines.Scan() {
		line := lines.Bytes()
		var (
			more bool
			err  error
		)
		switch {
		case len(line) == 0 && data != nil:
			more, err = event(data)
			data = nil
		case bytes.HasPrefix(line, []byte(":")):
			more, err = event(nil)
		case bytes.HasPrefix(line, []byte("data:")):
			if data != nil {
				data = append(data, '\n')
			}
			data = append(data, bytes.TrimPrefix(bytes.TrimPrefix(line, []byte("data:")), []byte(" "))...)
			if len(data) > maxEventBytes {
				return bufio.ErrTooLong
			}
			continue
		default:
			continue // fields that we do not use
		}
		if err != nil || !more {
			return err
		}
	}
	return lines.Err()
}
