package target_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/checkpoint/standin"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/pageserver"
)

// keep takes a checkpoint of a process, which goes on.
func keep(t *testing.T, host *source.Host, pid int) []byte {
	t.Helper()
	recorder, err := standin.NewRecorder(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer recorder.Close()
	here, there := net.Pipe()
	recorded := make(chan error, 1)
	go func() { recorded <- recorder.Record(t.Context(), there, func() {}) }()
	m, err := host.Start(t.Context(), source.Config{
		Migration: fmt.Sprintf("test-%d", pid), Epoch: 1, PID: pid, Options: migrate.Options{Rehearse: true},
		Checkpoint: true, Save: func(source.Plan) error { return nil },
	})
	if err != nil {
		t.Fatal("starting:", err)
	}
	runErr := m.Run(t.Context(), here, events{})
	if resumed, err := m.Resume(context.WithoutCancel(t.Context())); runErr != nil || err != nil || resumed.Lost != "" || resumed.KilledAtSource {
		t.Fatalf("recording: %v; resuming: %+v, %v", runErr, resumed, err)
	}
	if err := <-recorded; err != nil {
		t.Fatal("recording:", err)
	}
	var file bytes.Buffer
	if err := recorder.Write(t.Context(), &file, checkpoint.About{PID: pid}, pageserver.S2, nil); err != nil {
		t.Fatal("writing:", err)
	}
	return file.Bytes()
}

// restore makes a process of a checkpoint, in a PID namespace of its own.
func restore(t *testing.T, file []byte) *destination {
	t.Helper()
	f, err := checkpoint.NewReader(bytes.NewReader(file))
	if err != nil {
		t.Fatal(err)
	}
	inventory, err := image.Decode(f.Inventory, nil)
	if err != nil {
		t.Fatal(err)
	}
	// What its agent does: no time has passed.
	inventory.Clocks.Realtime = time.Now().UnixNano()
	encoded, err := inventory.Encode()
	if err != nil {
		t.Fatal(err)
	}
	d := newDestination(t)
	d.reserve(encoded, migrate.Options{})
	d.send(order{Do: "receive"})
	if err := standin.Play(t.Context(), d.pages, io.Reader(f)); err != nil {
		t.Fatal("playing:", err)
	}
	if a := d.answer(); a.Error != "" {
		t.Fatal("receiving:", a.Error)
	}
	if a := d.do(order{Do: "commit"}); a.Error != "" || a.Ran.NeverRan || a.Ran.Detail != "" {
		t.Fatal("committing:", a.Error, a.Ran)
	}
	return d
}

// A process goes on after a checkpoint, and copies of it go on from there when it has ended.
func TestCheckpoint(t *testing.T) {
	host := newSource(t)
	w := startWorkload(t, "memory", "-size", "16MiB", "-churn")
	first := keep(t, host, w.pid)
	w.ask()
	second := keep(t, host, w.pid)
	w.ask()
	if err := unix.Kill(w.pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	for _, file := range [][]byte{first, second, first} {
		d := restore(t, file)
		w.ask()
		copied := d.arrived(w.pid)
		if err := unix.Kill(copied, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		await(t, func() bool {
			stat, err := procfs.Process{PID: copied}.Stat()
			return err != nil || stat.State == 'Z'
		})
	}
}
