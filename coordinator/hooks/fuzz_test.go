package hooks

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"regexp"
	"testing"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A parrot is an agent, and a receiver of webhooks, who answers with the same bytes.
type parrot struct {
	migratev1.AgentClient
	answer []byte
}

func (p parrot) Agent(string) (migratev1.AgentClient, error) { return p, nil }

func (p parrot) RunHook(context.Context, *migratev1.RunHookRequest, ...grpc.CallOption) (*migratev1.RunHookResponse, error) {
	var resp migratev1.RunHookResponse
	return &resp, proto.Unmarshal(p.answer, &resp)
}

func (p parrot) dial(context.Context, string, string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	go func() {
		defer theirs.Close()
		if _, err := theirs.Read(make([]byte, 1<<12)); err == nil { // all of the request
			_, _ = io.Copy(theirs, bytes.NewReader(p.answer)) // as much as is listened to
		}
	}()
	return ours, nil
}

// Whatever a hook answers: it agrees or vetoes only by the status for that, and what is kept of it is text, as the log takes nothing else.
func FuzzAnswers(f *testing.F) {
	for _, seed := range []string{
		"HTTP/1.1 204 No Content\r\n\r\n",
		"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 409 Conflict\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nno\xff\n\r\n0\r\n\r\n",
		"HTTP/1.1 409 Conflict\r\nContent-Encoding: gzip\r\n\r\n\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03\xcb\xcb\x07\x00",
		"HTTP/1.1 302 Found\r\nLocation: http://elsewhere/\r\n\r\n",
		"\x08\x01\x12\x02no",
	} {
		f.Add([]byte(seed))
	}
	agrees, conflict := regexp.MustCompile(` \+?2\d\d`), []byte("409")
	f.Fuzz(func(t *testing.T, answer []byte) {
		p := parrot{answer: answer}
		k := New(Config{Agents: p})
		transport := k.client.Transport.(*http.Transport)
		transport.DialContext = p.dial
		defer transport.CloseIdleConnections()
		webhook := k.try(t.Context(), time.Minute, migrate.Hook{URL: "http://receiver/", Secret: "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"}, migrate.HookCall{}, nil)
		reason, vetoed := errors.AsType[veto](webhook)
		if webhook == nil && !agrees.Match(answer) || vetoed && !bytes.Contains(answer, conflict) || len(reason) > maxDetailBytes {
			t.Errorf("the webhook: %v", webhook)
		}
		for _, err := range []error{webhook, k.try(t.Context(), time.Minute, migrate.Hook{Program: "p"}, migrate.HookCall{}, nil)} {
			if err != nil && !utf8.ValidString(migrate.Clip(err.Error(), maxDetailBytes)) {
				t.Errorf("%q is no text", err)
			}
		}
	})
}
