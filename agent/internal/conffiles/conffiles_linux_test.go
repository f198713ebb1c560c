package conffiles

import (
	"maps"
	"os"
	"os/exec"
	"slices"
	"testing"
)

func TestRead(t *testing.T) {
	t.Chdir(t.TempDir())
	const script = `mkdir sites-available sites-enabled; printf '  # old\nnew # kept\n' | tee sites-available/on sites-available/off main.dpkg-old
		ln -s ../sites-available/on sites-enabled; ln -s loop loop; ln -s /dev/zero device; mkfifo fifo; printf 'a\0b' >binary; yes | head -c 1M >large`
	if out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if got, err := Read(".", "missing", "binary/below"); err != nil || !maps.Equal(got, Files{"sites-enabled/on": "new # kept\n"}) {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestRoots(t *testing.T) {
	got := Roots("smbd@one.service", []string{"/etc/own/a.conf", "/etc/ssl/key", "/srv/x", "/etc"})
	for path, want := range map[string]bool{"/etc/samba": true, "/etc/own": true, "/etc/default/smbd": true, "/etc/ssl": false, "/etc/": false, "/etc/x": false} {
		if slices.Contains(got, path) != want {
			t.Errorf("%s in %v: want %v", path, got, want)
		}
	}
}

func TestPathsInSocketSettings(t *testing.T) {
	got := PathsIn("proxy_pass http://unix:/run/a.sock:; reverse_proxy unix//run/b.sock\nProxyPass unix:///run/c.sock|http://localhost/")
	if want := []string{"/run/a.sock", "/run/b.sock", "/run/c.sock"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLargeKeysDiffer(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"a", "b"} {
		if err := os.WriteFile(dir+"/"+name+".keytab", append(make([]byte, 1<<20), name...), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if all, err := Read(dir); err != nil || all[dir+"/a.keytab"] == all[dir+"/b.keytab"] {
		t.Errorf("got %v, %v; want two digests", all, err)
	}
}
