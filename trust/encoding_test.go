package trust_test

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/trust"
)

func TestByteOrderMarks(t *testing.T) {
	wide := func(order binary.AppendByteOrder) func(string) []byte {
		return func(text string) (content []byte) {
			for _, r := range text {
				content = order.AppendUint16(content, uint16(r))
			}
			return content
		}
	}
	for name, encode := range map[string]func(string) []byte{
		"UTF-8": func(text string) []byte { return []byte(text) }, "UTF-16LE": wide(binary.LittleEndian), "UTF-16BE": wide(binary.BigEndian),
	} {
		t.Run(name, func(t *testing.T) {
			check := func(_ any, err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			save := func(content []byte, err error) string {
				path := filepath.Join(t.TempDir(), "file")
				check(nil, errors.Join(err, os.WriteFile(path, encode("\ufeff"+strings.ReplaceAll(string(content), "\n", "\r\n")), 0o600)))
				return path
			}
			ca, err := trust.NewAuthority("test", time.Hour)
			check(nil, err)
			cert, key, err := ca.Issue(trust.Identity{Role: trust.RoleAgent, Name: "a"}, time.Hour)
			files := trust.Files{CA: save(ca.CertificatePEM(), nil), Cert: save(cert, err), Key: save(key, nil)}
			check(trust.Load(files))
			check(trust.BearerClient(files.CA))
			check(trust.LoadClaims(files.Cert))
			check(trust.LoadAuthority(files.CA, save(ca.KeyPEM())))
			check(trust.LoadGossipKey(save(trust.NewGossipKey(), nil)))
			if token, err := trust.LoadToken(save([]byte("secret\n"), nil)); token != "secret" {
				t.Errorf("token %q, %v", token, err)
			}
		})
	}
}
