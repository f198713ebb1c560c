package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// MissingFile is the one that says what is not in a bundle, and why.
const MissingFile = "missing.txt"

// A Writer writes one bundle.
type Writer struct {
	dir     string
	zipped  *gzip.Writer
	archive *tar.Writer
	missing []string
	err     error // the first one of writing
}

// NewWriter begins one whose files unpack into a directory dir.
func NewWriter(to io.Writer, dir string) *Writer {
	zipped := gzip.NewWriter(to)
	return &Writer{dir: dir, zipped: zipped, archive: tar.NewWriter(zipped)}
}

// Text adds a file, or notes err as the reason why it is missing.
func (w *Writer) Text(name string, content []byte, err error) {
	if err != nil {
		w.missing = append(w.missing, string(scrub(fmt.Appendf(nil, "%s: %v", name, err))))
		return
	}
	w.add(name, scrub(content))
}

// JSON adds a document likewise. Of each member "command" the program alone is kept: arguments are where passwords stand.
func (w *Writer) JSON(name string, document any, err error) {
	var content []byte
	if err == nil {
		content, err = scrubbed(document)
	}
	if err != nil {
		w.Text(name, nil, err)
		return
	}
	w.add(name, append(content, '\n'))
}

func (w *Writer) add(name string, content []byte) {
	if w.err == nil {
		w.err = w.archive.WriteHeader(&tar.Header{Name: path.Join(w.dir, name), Mode: 0o600, Size: int64(len(content)), ModTime: time.Now().Truncate(time.Second)})
	}
	if w.err == nil {
		_, w.err = w.archive.Write(content)
	}
}

// Close ends the bundle, and not what it is written to. It returns the lines of [MissingFile], and any error of writing.
func (w *Writer) Close() (missing []string, err error) {
	var lines []byte
	for _, line := range w.missing {
		lines = fmt.Appendln(lines, line)
	}
	w.add(MissingFile, lines)
	return w.missing, errors.Join(w.err, w.archive.Close(), w.zipped.Close())
}

// secrets match what looks like one, behind a first group that stays.
var secrets = []*regexp.Regexp{
	regexp.MustCompile(`(?s)(-----BEGIN [A-Z ]*PRIVATE KEY-----).*?(?:-----END [A-Z ]*PRIVATE KEY-----|\z)`),
	regexp.MustCompile(`(whsec_)[A-Za-z0-9+/=]+`),     // of a webhook
	regexp.MustCompile(`()[A-Za-z0-9+/]{43}=`),        // 32 bytes in base64, as the key of gossip
	regexp.MustCompile(`(pagurus_\S+?_)[A-Z2-7]{26}`), // a bearer token
	regexp.MustCompile(`(?i)(\bbearer )[\w.~+/=-]{8,}`),
	regexp.MustCompile(`(?i)((?:token|secret|passw(?:or)?d)\w* ?= ?)(?:\\?"[^"\n]*"|[^\s"&]+)`),
	regexp.MustCompile(`(?i)(\bhttps?://)[^\s/@"]+@`),
	regexp.MustCompile(`(?i)(\bhttps?://[^\s/?"]+[/?])(?:[^\s"]*[^\s"\\])`), // the path of a webhook may be its key
}

// harmless is the one setting that only looks like a secret.
var harmless = regexp.MustCompile(`^token_port = \d{1,5}$`)

func scrub(text []byte) []byte {
	for _, s := range secrets {
		text = s.ReplaceAllFunc(text, func(found []byte) []byte {
			if harmless.Match(found) {
				return found
			}
			return s.ReplaceAll(found, []byte("${1}[removed]"))
		})
	}
	return text
}

// scrubbed is a document in JSON, of which each text was scrubbed by itself.
func scrubbed(document any) ([]byte, error) {
	content, err := json.Marshal(document)
	if err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(content))
	decoder.UseNumber()
	var plain any
	if err := decoder.Decode(&plain); err != nil {
		return nil, err
	}
	return json.MarshalIndent(scrubValue("", plain), "", "  ")
}

func scrubValue(key string, value any) any {
	switch v := value.(type) {
	case string:
		if key == "command" {
			v = migrate.Program(v)
		}
		return string(scrub([]byte(v)))
	case []any:
		for i := range v {
			v[i] = scrubValue(key, v[i])
		}
	case map[string]any:
		for key := range v {
			v[key] = scrubValue(key, v[key])
		}
	}
	return value
}
