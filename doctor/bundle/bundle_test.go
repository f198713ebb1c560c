package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
)

func unpack(t *testing.T, fill func(*Writer)) map[string]string {
	t.Helper()
	var written bytes.Buffer
	w := NewWriter(&written, "dir")
	fill(w)
	if _, err := w.Close(); err != nil {
		t.Fatal(err)
	}
	unzipped, err := gzip.NewReader(&written)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for archive := tar.NewReader(unzipped); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		} else if err != nil {
			t.Fatal(err)
		}
		content, _ := io.ReadAll(archive) // Next tells of its error
		files[header.Name] = string(content)
	}
}

// By each of the ways in.
func TestSecretsAreTakenOut(t *testing.T) {
	const same = "migration=06h1g8c3an3f4fkt file=/etc/pagurus/gossip.key"
	key := strings.Repeat("a+/4", 10) + "Zm8="
	for text, want := range map[string]string{
		"a\n-----BEGIN PRIVATE KEY-----\nMIG\nHAg\n-----END PRIVATE KEY-----\nb": "a\n-----BEGIN PRIVATE KEY-----[removed]\nb",
		`key="-----BEGIN EC PRIVATE KEY-----\nMIG`:                               `key="-----BEGIN EC PRIVATE KEY-----[removed]`,
		"open " + key + ": no such file":                                         "open [removed]: no such file",
		"Authorization: Bearer pg_4f-9.aa0 is wrong":                             "Authorization: Bearer [removed] is wrong",
		`token_port = 7414 error="password=\"x\""`:                               `token_port = 7414 error="password=[removed]"`,
		`AWS_SECRET_ACCESS_KEY=abc token_port_key=d`:                             `AWS_SECRET_ACCESS_KEY=[removed] token_port_key=[removed]`,
		`token=abc secret = "a b" PGPASSWORD=c host=d`:                           `token=[removed] secret = [removed] PGPASSWORD=[removed] host=d`,
		`Post "https://me:pw@lb.example/hooks/T0K3N?a=b": EOF`:                   `Post "https://[removed]lb.example/[removed]": EOF`,
		"pagurus_raft_term, pagurus_lb_1_" + rand.Text():                         "pagurus_raft_term, pagurus_lb_1_[removed]",
		"whsec_" + key[:32] + " of http://lb?key=k":                              "whsec_[removed] of http://lb?[removed]",
		same: same,
	} {
		files := unpack(t, func(w *Writer) {
			w.Text("text", []byte(text), nil)
			w.JSON("json", map[string]any{"in": []string{text}}, nil)
			w.JSON("failed", nil, errors.New(text))
		})
		var document struct{ In [1]string }
		err := json.Unmarshal([]byte(files["dir/json"]), &document)
		if err != nil || len(files) != 3 || document.In[0] != want || files["dir/text"] != want || files["dir/"+MissingFile] != "failed: "+want+"\n" {
			t.Errorf("%q should become %q: %q, %v", text, want, files, err)
		}
	}
}

func TestCommandLinesAreCut(t *testing.T) {
	files := unpack(t, func(w *Writer) {
		w.JSON("json", []any{map[string]any{"trees": []any{map[string]any{"command": "/bin/mysql -phunter2", "bytes": uint64(1<<63 + 1)}}}}, nil)
	})
	if got := strings.Join(strings.Fields(files["dir/json"]), ""); got != `[{"trees":[{"bytes":9223372036854775809,"command":"mysql"}]}]` {
		t.Error(got)
	}
}

func TestFullDisk(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	if _, err := NewWriter(full, "dir").Close(); err == nil {
		t.Error("nothing was written, and that is no error")
	}
}
