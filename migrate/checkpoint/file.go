package checkpoint

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"time"
)

// Version is that of the files that this program writes, and the only one that it reads.
const Version = 1

const (
	magic        = "\x89PAGFILE"
	prefaceBytes = 16
	headBytes    = 16
	maxPages     = 1 << 20 // bytes of a section of pages
)

type kind uint8

// The table in doc.go says what is in them.
const (
	kindAbout     kind = 1
	kindInventory kind = 2
	kindPages     kind = 3
	kindEnd       kind = 4
	kindSignature kind = 5
)

// maxBytes bounds the payloads.
var maxBytes = map[kind]uint32{kindAbout: 64 << 10, kindInventory: 256 << 20, kindPages: maxPages, kindEnd: sha256.Size, kindSignature: 1 << 10}

// flagSigned says that a signature follows each section.
const flagSigned = 1

var (
	// ErrDamaged says that a file is not what was written, or not all of it.
	ErrDamaged = errors.New("the checkpoint is damaged")
	// ErrForeign says that a file is no checkpoint at all.
	ErrForeign = errors.New("not a checkpoint file")
	// ErrUnverified says that it is not known to be as somebody who is trusted has written it.
	ErrUnverified = errors.New("the checkpoint is not signed by the expected agent of this cluster")
)

// A VersionError is a file of another version than this program reads.
type VersionError struct {
	Version uint16
	Flags   uint16
	Program string // that has written it; empty if it does not say so
}

func (e *VersionError) Error() string {
	what := fmt.Sprintf("the checkpoint has format version %d", e.Version)
	if e.Flags != 0 {
		what += fmt.Sprintf(" with flags %#x", e.Flags)
	}
	if e.Program != "" {
		what += fmt.Sprintf(", written by migrate-agent %s", e.Program)
	}
	return fmt.Sprintf("%s, but this program reads version %d: restore it with the release that wrote it", what, Version)
}

// Unwrap says that the file may be right all the same.
func (e *VersionError) Unwrap() error { return errors.ErrUnsupported }

// About is what a file says of itself.
type About struct {
	Program string    `json:"program"` // the version of the agent that has written it
	Taken   time.Time `json:"taken"`
	Host    string    `json:"host"`
	PID     int       `json:"pid"`
	Command string    `json:"command"`
}

// signedAbout is the first section.
type signedAbout struct {
	About
	Certificate []byte `json:"certificate,omitempty"`
}

// A Signer vouches for a file (package trust).
type Signer interface {
	Certificate() []byte
	Sign(digest []byte) ([]byte, error)
}

// castagnoli is computed by an instruction of its own on amd64 and arm64.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A Writer writes a file. What is written to it is the page stream.
type Writer struct {
	w      io.Writer
	sum    hash.Hash
	signer Signer
}

// NewWriter begins a file. Without a signer nobody vouches for it.
func NewWriter(w io.Writer, about About, inventory []byte, signer Signer) (*Writer, error) {
	sum := sha256.New()
	f := &Writer{w: io.MultiWriter(w, sum), sum: sum, signer: signer}
	first, flags := signedAbout{About: about}, uint16(0)
	if signer != nil {
		first.Certificate, flags = signer.Certificate(), flagSigned
	}
	preface := append(make([]byte, 0, prefaceBytes), magic...)
	preface = binary.LittleEndian.AppendUint16(preface, Version)
	preface = binary.LittleEndian.AppendUint16(preface, flags)
	preface = binary.LittleEndian.AppendUint32(preface, crc32.Checksum(preface, castagnoli))
	if _, err := f.w.Write(preface); err != nil {
		return nil, err
	}
	text, err := json.Marshal(first)
	if err == nil {
		err = f.section(kindAbout, text)
	}
	if err == nil {
		err = f.section(kindInventory, inventory)
	}
	return f, err
}

// Write adds to the page stream.
func (f *Writer) Write(p []byte) (int, error) {
	n := 0
	for n < len(p) {
		piece := p[n:min(len(p), n+maxPages)]
		if err := f.section(kindPages, piece); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

// Close ends the file; it does not close what it is written to.
func (f *Writer) Close() error { return f.section(kindEnd, f.sum.Sum(nil)) }

func (f *Writer) section(k kind, payload []byte) error {
	if err := f.bareSection(k, payload); err != nil || f.signer == nil {
		return err
	}
	signature, err := f.signer.Sign(f.sum.Sum(nil))
	if err != nil {
		return fmt.Errorf("signing the checkpoint: %w", err)
	}
	return f.bareSection(kindSignature, signature)
}

func (f *Writer) bareSection(k kind, payload []byte) error {
	if len(payload) > int(maxBytes[k]) {
		return fmt.Errorf("a section of kind %d has %d bytes, more than the limit of %d", k, len(payload), maxBytes[k])
	}
	head := append(make([]byte, 0, headBytes), byte(k), 0, 0, 0)
	head = binary.LittleEndian.AppendUint32(head, uint32(len(payload)))
	head = binary.LittleEndian.AppendUint32(head, crc32.Checksum(payload, castagnoli))
	head = binary.LittleEndian.AppendUint32(head, crc32.Checksum(head, castagnoli))
	if _, err := f.w.Write(head); err != nil {
		return err
	}
	_, err := f.w.Write(payload)
	return err
}

// A Reader reads a file that may come from anybody. What is read from it is the
// page stream, which is whole when it has come to io.EOF, and not before.
type Reader struct {
	About     About
	Inventory []byte

	r       io.Reader
	sum     hash.Hash
	at      int64 // how far it was read
	payload bytes.Buffer
	rest    []byte // of it
	err     error

	signed      bool
	certificate []byte
	digest      []byte // of all before the last signature
	signature   bytes.Buffer
	verify      func(digest, signature []byte) error // nil: they are not looked at
}

// NewReader reads what comes before the pages.
func NewReader(r io.Reader) (*Reader, error) {
	f := &Reader{r: r, sum: sha256.New()}
	version, flags, err := f.preface()
	if err != nil {
		return nil, err
	}
	f.signed = version == Version && flags == flagSigned
	var first signedAbout
	about, err := f.expect(kindAbout)
	if err == nil && json.Unmarshal(about, &first) != nil {
		err = f.damaged("invalid metadata")
	}
	f.About, f.certificate = first.About, first.Certificate
	if version != Version || flags&^flagSigned != 0 { // whatever else is different
		return nil, &VersionError{version, flags, f.About.Program}
	}
	if err != nil {
		return nil, err
	}
	if f.Inventory, err = f.expect(kindInventory); err != nil {
		return nil, err
	}
	return f, nil
}

// Authenticate checks that all so far is as it was signed, and has Read hand on nothing else. verifier says whether the signer is
// trusted. Its errors are [ErrUnverified].
func (f *Reader) Authenticate(verifier func(certificate []byte) (func(digest, signature []byte) error, error)) (err error) {
	if !f.signed {
		return ErrUnverified
	}
	if f.verify, err = verifier(f.certificate); err != nil {
		return fmt.Errorf("%w: %w", ErrUnverified, err)
	}
	return f.checkSignature()
}

func (f *Reader) checkSignature() error {
	if f.verify != nil && f.verify(f.digest, f.signature.Bytes()) != nil {
		return fmt.Errorf("%w: it was modified before byte %d", ErrUnverified, f.at)
	}
	return nil
}

// Verify reads all of a file.
func Verify(r io.Reader) (About, error) {
	f, err := NewReader(r)
	if err != nil {
		return About{}, err
	}
	if _, err := io.Copy(io.Discard, f); err != nil {
		return f.About, err
	}
	if n, err := io.ReadFull(r, make([]byte, 1)); n > 0 {
		return f.About, f.damaged("unexpected data after the last section")
	} else if !errors.Is(err, io.EOF) {
		return f.About, err
	}
	return f.About, nil
}

func (f *Reader) damaged(format string, args ...any) error {
	return fmt.Errorf("%w at byte %d: %s", ErrDamaged, f.at, fmt.Sprintf(format, args...))
}

func (f *Reader) preface() (version, flags uint16, err error) {
	var p [prefaceBytes]byte
	switch n, err := io.ReadFull(f.r, p[:]); {
	case n < len(magic) || string(p[:len(magic)]) != magic:
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return 0, 0, err
		}
		return 0, 0, ErrForeign
	case err != nil:
		return 0, 0, f.cutOff(err)
	case binary.LittleEndian.Uint32(p[12:]) != crc32.Checksum(p[:12], castagnoli):
		return 0, 0, f.damaged("checksum mismatch in the file header")
	}
	f.took(p[:])
	return binary.LittleEndian.Uint16(p[8:]), binary.LittleEndian.Uint16(p[10:]), nil
}

// took notes what was read.
func (f *Reader) took(p []byte) {
	f.sum.Write(p) // never fails
	f.at += int64(len(p))
}

// cutOff is an error of reading where there should have been more.
func (f *Reader) cutOff(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return f.damaged("the file is truncated")
	}
	return err
}

// section reads the next one, whose payload is good until the one after, and its signature.
func (f *Reader) section() (kind, []byte, error) {
	k, payload, err := f.bareSection(&f.payload)
	if err != nil || !f.signed {
		return k, payload, err
	}
	f.digest = f.sum.Sum(f.digest[:0])
	next, _, err := f.bareSection(&f.signature)
	if err == nil && next != kindSignature {
		err = f.damaged("a signature is missing")
	}
	if err == nil {
		err = f.checkSignature()
	}
	if err != nil {
		return 0, nil, err
	}
	return k, payload, nil
}

// bareSection reads one into a buffer, which grows with what arrives, not with what the head promises.
func (f *Reader) bareSection(into *bytes.Buffer) (kind, []byte, error) {
	var head [headBytes]byte
	if _, err := io.ReadFull(f.r, head[:]); err != nil {
		return 0, nil, f.cutOff(err)
	}
	k, size := kind(head[0]), binary.LittleEndian.Uint32(head[4:])
	if binary.LittleEndian.Uint32(head[12:]) != crc32.Checksum(head[:12], castagnoli) {
		return 0, nil, f.damaged("checksum mismatch in a section header")
	}
	if most, known := maxBytes[k]; !known || size > most || head[1]|head[2]|head[3] != 0 {
		return 0, nil, f.damaged("invalid section of kind %d with %d bytes", k, size)
	}
	before := f.sum.Sum(nil)
	f.took(head[:])
	into.Reset()
	if _, err := io.CopyN(into, f.r, int64(size)); err != nil {
		return 0, nil, f.cutOff(err)
	}
	payload := into.Bytes()
	if crc32.Checksum(payload, castagnoli) != binary.LittleEndian.Uint32(head[8:]) {
		return 0, nil, f.damaged("checksum mismatch in a section of kind %d", k)
	}
	if k == kindEnd && !bytes.Equal(before, payload) {
		return 0, nil, f.damaged("file digest mismatch")
	}
	f.took(payload)
	return k, payload, nil
}

func (f *Reader) expect(wanted kind) ([]byte, error) {
	k, payload, err := f.section()
	if err == nil && k != wanted {
		err = f.damaged("unexpected section of kind %d, expected kind %d", k, wanted)
	}
	return bytes.Clone(payload), err
}

// Read reads the page stream.
func (f *Reader) Read(p []byte) (int, error) {
	for len(f.rest) == 0 && f.err == nil {
		var k kind
		if k, f.rest, f.err = f.section(); f.err != nil {
			break
		}
		switch k {
		case kindPages:
		case kindEnd:
			f.rest, f.err = nil, io.EOF
		default:
			f.rest, f.err = nil, f.damaged("unexpected section of kind %d in the page data", k)
		}
	}
	if len(f.rest) == 0 {
		return 0, f.err
	}
	n := copy(p, f.rest)
	f.rest = f.rest[n:]
	return n, nil
}
