package main

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest/certtest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/trust"
)

func TestInspect(t *testing.T) {
	unsigned, err := os.ReadFile("../../migrate/checkpoint/standin/testdata/1.checkpoint")
	if err != nil {
		t.Fatal(err)
	}
	source, err := checkpoint.NewReader(bytes.NewReader(unsigned))
	if err != nil {
		t.Fatal(err)
	}
	ca, about := certtest.New(t), checkpoint.About{Host: "host-a", PID: source.About.PID}
	var buffer bytes.Buffer
	writer, err := checkpoint.NewWriter(&buffer, about, source.Inventory, ca.Credentials(t, trust.RoleAgent, "host-a").Signer())
	if err == nil {
		_, err = io.Copy(writer, source)
	}
	if err := errors.Join(err, writer.Close()); err != nil {
		t.Fatal(err)
	}
	signed := buffer.Bytes()
	ours, theirs := ca.Files(t, trust.RoleViewer, "v").CA, certtest.New(t).Files(t, trust.RoleViewer, "v").CA
	for _, tt := range []struct {
		content  []byte
		ca, want string
		code     int
	}{
		{signed, ours, `(?s)on host-a.*all checksums match.*issued by this cluster's CA.*THREADS.*\n\d+ .*REQUIRED FILE.*\n/`, exitDone},
		{signed, theirs, "not verified against a CA", exitDone},
		{unsigned, ours, "needs --unverified", exitDone},
		{signed[:len(signed)-1], ours, `(?s)on host-a.*truncated\nSignature: +not verified`, exitRefused},
		{slices.Concat(signed, []byte{0}), ours, "after the last section", exitRefused},
		{nil, ours, "not a checkpoint file", exitRefused},
	} {
		path := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(path, tt.content, 0o600); err != nil {
			t.Fatal(err)
		}
		code, stdout, stderr := runWith(t, nil, "inspect", path, "--ca", tt.ca)
		if code != tt.code || !regexp.MustCompile(tt.want).MatchString(stdout+stderr) {
			t.Errorf("exit code %d, want %d and %q:\n%s%s", code, tt.code, tt.want, stdout, stderr)
		}
	}
}

func TestCheckpointProgress(t *testing.T) {
	var out strings.Builder
	d := &lines{to: &out}
	for _, pages := range []uint64{0, 8} {
		r := migrate.Report{ID: "id", PID: 7, Command: "sleep", From: "host-a", State: migrate.StatePrepared, Progress: &migrate.Progress{RoundPages: pages}}
		d.show(checkpointProgress(r, "file"))
	}
	if want := "id  WRITING: 7 (sleep) from host-a to file\nid  round 0: 0 of 8 pages, 0 B total\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
