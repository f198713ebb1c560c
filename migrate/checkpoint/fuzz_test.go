package checkpoint_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/checkpoint/standin"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// anybody signs with the digest itself, which chance cannot forge either.
type anybody struct{}

func (anybody) Certificate() []byte                { return []byte("certificate") }
func (anybody) Sign(digest []byte) ([]byte, error) { return digest, nil }

func (a anybody) verifier(certificate []byte) (func(digest, signature []byte) error, error) {
	if !bytes.Equal(certificate, a.Certificate()) {
		return nil, errors.New("somebody else")
	}
	return func(digest, signature []byte) error {
		if !bytes.Equal(digest, signature) {
			return errors.New("forged")
		}
		return nil
	}, nil
}

// What the one signed file has.
const signedInventory, signedPages = "inventory", "some pages, and more"

// FuzzVerify reads anything as a file. Checksums stop nearly all of it, so it is read once more with right ones. The shell that it
// is played to says replies, and hangs up when it has taken so many bytes.
func FuzzVerify(f *testing.F) {
	file, _ := written(f, "inventory", 100, 30)
	var signed, prepared, failed bytes.Buffer
	w, err := checkpoint.NewWriter(&signed, about, []byte(signedInventory), anybody{})
	if err != nil {
		f.Fatal(err)
	}
	_, first := io.WriteString(w, signedPages[:10])
	_, second := io.WriteString(w, signedPages[10:])
	if err := errors.Join(first, second, w.Close(),
		wire.WriteReply(&prepared, wire.Reply{Kind: wire.Welcome}), wire.WriteReply(&prepared, wire.Reply{Kind: wire.Prepared}),
		wire.WriteReply(&failed, wire.Reply{Kind: wire.Failed, Reason: "no room"})); err != nil {
		f.Fatal(err)
	}
	for _, whole := range [][]byte{file, signed.Bytes()} {
		if !bytes.Equal(reseal(whole), whole) {
			f.Fatal("files are sealed in another way")
		}
		f.Add(whole, prepared.Bytes(), uint16(1000))
	}
	f.Add(file[:40], []byte{}, uint16(0))
	f.Add(file[:len(file)-1], prepared.Bytes(), uint16(10)) // the shell is gone before the damage shows
	f.Add(file, failed.Bytes(), uint16(10))
	f.Fuzz(func(t *testing.T, data, replies []byte, takes uint16) {
		for _, file := range [][]byte{data, reseal(data)} {
			_, err := checkpoint.Verify(bytes.NewReader(file))
			_, version := errors.AsType[*checkpoint.VersionError](err)
			if err != nil && !version && !errors.Is(err, checkpoint.ErrDamaged) && !errors.Is(err, checkpoint.ErrForeign) {
				t.Error(err)
			}
			mustBeAsSigned(t, file)
			mustPlayWhole(t, file, replies, int64(takes))
		}
	})
}

// reseal gives a file the checksums and the digest that anybody can work out.
func reseal(data []byte) []byte {
	const head, end = 16, 4
	file, table := bytes.Clone(data), crc32.MakeTable(crc32.Castagnoli)
	for at := 0; at+head <= len(file); at += head {
		h := file[at : at+head]
		if at > 0 { // else it is the preface
			payload := file[at+head:]
			payload = payload[:min(len(payload), int(binary.LittleEndian.Uint32(h[4:])))]
			if h[0] == end {
				sum := sha256.Sum256(file[:at])
				copy(payload, sum[:])
			}
			binary.LittleEndian.PutUint32(h[8:], crc32.Checksum(payload, table))
			at += len(payload)
		}
		binary.LittleEndian.PutUint32(h[12:], crc32.Checksum(h[:12], table))
	}
	return file
}

// mustBeAsSigned: once a file is authenticated, not a byte is handed on that its signer has not written.
func mustBeAsSigned(t *testing.T, file []byte) {
	t.Helper()
	r, err := checkpoint.NewReader(bytes.NewReader(file))
	if err != nil {
		return
	}
	if err := r.Authenticate(anybody{}.verifier); err != nil {
		if !errors.Is(err, checkpoint.ErrUnverified) {
			t.Error(err)
		}
		return
	}
	pages, err := io.ReadAll(r)
	if r.About != about || string(r.Inventory) != signedInventory || !bytes.HasPrefix([]byte(signedPages), pages) || err == nil && string(pages) != signedPages {
		t.Errorf("%+v, %q and %q (%v) pass as signed", r.About, r.Inventory, pages, err)
	}
}

// mustPlayWhole: a shell gets the file's pages, and may run only if it is prepared and the file is right to its end.
func mustPlayWhole(t *testing.T, file, replies []byte, takes int64) {
	t.Helper()
	r, err := checkpoint.NewReader(bytes.NewReader(file))
	if err != nil {
		return
	}
	pages, damaged := io.ReadAll(r)
	if r, err = checkpoint.NewReader(bytes.NewReader(file)); err != nil {
		t.Fatal(err)
	}
	here, there := net.Pipe()
	var got []byte
	var shell sync.WaitGroup
	shell.Go(func() {
		defer there.Close()
		got, _ = io.ReadAll(io.LimitReader(there, min(takes, int64(len(pages)))))
	})
	err = standin.Play(t.Context(), replying{here, bytes.NewReader(replies)}, r)
	here.Close()
	shell.Wait()
	if !bytes.HasPrefix(pages, got) {
		t.Errorf("the shell gets %q of %q", got, pages)
	}
	if prepared := saysPrepared(replies); (err == nil) != (prepared && damaged == nil) {
		t.Errorf("played with %v, to a shell that is prepared: %t, and read with %v", err, prepared, damaged)
	}
}

// replying is a connection whose other end has said all that it will.
type replying struct {
	net.Conn
	replies io.Reader
}

func (r replying) Read(p []byte) (int, error) { return r.replies.Read(p) }

func saysPrepared(replies []byte) bool {
	for r := bytes.NewReader(replies); ; {
		if reply, err := wire.ReadReply(r); err != nil || reply.Kind == wire.Failed || reply.Kind == wire.Prepared {
			return err == nil && reply.Kind == wire.Prepared
		}
	}
}
