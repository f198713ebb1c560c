package kubernetes

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"
)

func TestReservations(t *testing.T) {
	r, dir, a := reservations(t.TempDir()), t.TempDir(), netip.MustParseAddr("10.244.1.2")
	file := filepath.Join(dir, "net", a.String())
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want bool, content string) func(bool, error) {
		return func(got bool, err error) {
			t.Helper()
			if now, _ := os.ReadFile(file); err != nil || got != want || string(now) != content {
				t.Fatalf("got %t, %v and the content %q", got, err, now)
			}
		}
	}
	expect(false, "")(r.add(a, "ours", []string{dir}))
	expect(false, "")(r.renew(a))
	must(os.Mkdir(filepath.Dir(file), 0o700))
	must(os.WriteFile(file, []byte("ours\r\neth0"), 0o600))
	expect(false, "ours\r\neth0")(r.add(a, "theirs", []string{dir}))
	expect(true, reservedBy)(r.add(a, "ours", []string{"/missing", dir}))
	expect(true, reservedBy)(r.add(a, "ours", []string{dir}))

	must(os.RemoveAll(dir)) // a reboot
	expect(true, reservedBy)(r.renew(a))
	must(os.WriteFile(file, []byte("theirs\r\neth0"), 0o600))
	expect(false, "theirs\r\neth0")(r.renew(a))
	must(r.release(a))
	left, err := r.except(nil)
	expect(true, "theirs\r\neth0")(len(left) == 0, err)
}
