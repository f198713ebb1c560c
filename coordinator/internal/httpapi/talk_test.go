package httpapi

import (
	"bytes"
	"io"
	"log/slog"
	"runtime"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/checkpoint"
)

// saying is a word as it travels, and what follows it.
func saying(t *testing.T, word checkpoint.Word, payload string, rest []byte) []byte {
	t.Helper()
	var said bytes.Buffer
	if err := checkpoint.NewTalk(&said).Say(word, []byte(payload)); err != nil {
		t.Fatal(err)
	}
	return append(said.Bytes(), rest...)
}

// Whatever a client orders and an agent reports is passed on as it is, and the audit log gets a few short lines.
func FuzzTalk(f *testing.F) {
	long := strings.Repeat("x", 6000)
	for _, seed := range []string{
		`null`,
		`{"checkpoint":{"pid":7,"stop":true,"options":{"with_addresses":["10.0.0.1"]}},"restore":{"unverified":true}}`,
		`{"checkpoint":null,"restore":null}`,
		`{"id":"m","pid":7,"to_pid":8,"command":"/bin/a b","state":"REFUSED","settled":true,"reason":"a\nb","blockers":[null,{}],"progress":null}`,
		`{"settled":true,"id":"` + long + `","command":"` + long + `","state":"` + long + `","reason":"` + long + `"}`,
	} {
		f.Add(seed, []byte{})
	}
	f.Add(`{}`, []byte("\x03\x01\x00\x00\x00a\x02\x02\x00\x00\x00{"))
	f.Add(`{}`, []byte("\x02\xff\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, payload string, rest []byte) {
		var log, agent, client bytes.Buffer
		audit := slog.New(slog.NewJSONHandler(&log, nil))
		said := saying(t, checkpoint.WordOrder, payload, rest)
		if err := passOrder(&agent, bytes.NewReader(said), audit); err != nil || !bytes.Equal(agent.Bytes(), said) {
			t.Errorf("the agent hears %q, %v", &agent, err)
		}
		said = saying(t, checkpoint.WordReport, payload, rest)
		if err := passReports(&client, bytes.NewReader(said), audit); !bytes.HasPrefix(said, client.Bytes()) || err == nil && client.Len() != len(said) {
			t.Errorf("the client hears %q, %v", &client, err)
		}
		if text := log.String(); len(text) > 5000 || strings.Count(text, "\n") > 3 || strings.Count(text, `"msg":"outcome"`) != 1 {
			t.Errorf("the audit log has %d bytes: %.500s", len(text), text)
		}
	})
}

// Three bytes of a list must not become a whole finding in the coordinator's memory.
func TestReportOfEmptyThings(t *testing.T) {
	for list, blockers := range map[string]string{"blockers": "300001", "warnings": "0", "rounds": "0", "passed_on": "0"} {
		said := saying(t, checkpoint.WordReport, `{"state":"REFUSED","settled":true,"`+list+`":[`+strings.Repeat("{},", 300_000)+`{}]}`, nil)
		var log bytes.Buffer
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := passReports(io.Discard, bytes.NewReader(said), slog.New(slog.NewTextHandler(&log, nil)))
		runtime.ReadMemStats(&after)
		if took := after.TotalAlloc - before.TotalAlloc; took > 20*uint64(len(said)) {
			t.Errorf("%d bytes of %s take %d", len(said), list, took)
		}
		if text := log.String(); err != nil || !strings.Contains(text, "=REFUSED ") || !strings.HasSuffix(text, " blockers="+blockers+"\n") {
			t.Errorf("%s: %v, and the audit log has %s", list, err, text)
		}
	}
}
