package checkpoint_test

import (
	"bytes"
	"io"
	"net"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
)

func TestTalk(t *testing.T) {
	here, there := net.Pipe()
	defer here.Close()
	order := checkpoint.Order{Checkpoint: &checkpoint.Take{PID: 42, Stop: true, Options: migrate.Options{Compress: migrate.CompressS2}}}
	file := bytes.Repeat([]byte("0123456789"), 100_000)
	go func() {
		defer there.Close()
		talk := checkpoint.NewTalk(there)
		_ = talk.SayJSON(checkpoint.WordOrder, order) // the other end tells
		_, _ = talk.Data().Write(file)
		_ = talk.Say(checkpoint.WordKept, nil)
		_ = talk.Say(checkpoint.WordKept, nil)
	}()
	talk := checkpoint.NewTalk(here)
	var heard checkpoint.Order
	if err := talk.HearJSON(checkpoint.WordOrder, &heard); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(order, heard); diff != "" {
		t.Error(diff)
	}
	got := make([]byte, len(file))
	if _, err := io.ReadFull(talk.Data(), got); err != nil || !bytes.Equal(got, file) {
		t.Errorf("the file has changed on its way (%v)", err)
	}
	if err := talk.HearKept(); err != nil {
		t.Error(err)
	}
	if _, err := talk.Data().Read(got); err == nil {
		t.Error("another word was taken for data")
	}
	if _, _, err := talk.Hear(); err == nil {
		t.Error("something was heard from an end that is gone")
	}
	if _, _, err := checkpoint.NewTalk(bytes.NewBuffer([]byte{1, 0xff, 0xff, 0xff, 0xff})).Hear(); err == nil {
		t.Error("4 GiB were taken for a message")
	}
}

func FuzzTalk(f *testing.F) {
	var seed bytes.Buffer
	if err := checkpoint.NewTalk(&seed).SayJSON(checkpoint.WordOrder, checkpoint.Order{Checkpoint: &checkpoint.Take{PID: 42}}); err != nil {
		f.Fatal(err)
	}
	f.Add(append(seed.Bytes(), byte(checkpoint.WordData), 1, 0, 0, 0, 'x'))
	f.Fuzz(func(t *testing.T, data []byte) {
		talk := checkpoint.NewTalk(bytes.NewBuffer(data))
		var order checkpoint.Order
		if talk.HearJSON(checkpoint.WordOrder, &order) == nil && order.Checkpoint != nil {
			_ = order.Checkpoint.Options.Validate() // whatever it says
		}
		if n, _ := io.Copy(io.Discard, talk.Data()); n > int64(len(data)) {
			t.Errorf("%d bytes of %d", n, len(data))
		}
	})
}
