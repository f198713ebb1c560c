package e2e

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// Both hosts have the directory in an overlay's lower layer, as a host image has a package's data directory.
func TestStorageOverlay(t *testing.T) {
	d := newLocalData(t, "")
	for _, host := range []string{"host-a", "host-b"} {
		d.sh(host, `mount -t tmpfs tmpfs $0; cd $0; mkdir -p lower/db/sub upper work merged; echo seed >lower/db/sub/seed
			mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work,redirect_dir=off merged`)
	}
	p := d.sleeper("echo row >$0/merged/db/table; exec 3<>$0/merged/db/table")
	for _, to := range []string{"host-b", "host-a"} {
		d.sh(p.Host, "echo "+to+" >>merged/db/table")
		want := d.sh(p.Host, "cat merged/db/table merged/db/sub/seed")
		moved(d.ctx, t, p, to, "--carry-directory", d.dir+"/merged/db")
		if got := d.sh(to, "cat merged/db/table merged/db/sub/seed"); got != want {
			t.Errorf("%s has %q, want %q", to, got, want)
		}
	}
}

func TestStorageBindMounts(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "mkdir -p data/sub; echo row >data/sub/file")
	p, flags := d.sleeper("true"), []string{"--carry-directory", d.dir + "/data"}
	d.sh("host-b", "mount -t tmpfs tmpfs $0; cd $0; mkdir -p data/sub whole part; mount --bind data whole; mount --bind data/sub part")
	d.fails(p, "host-b", migrate.StateRefused, "mounted at "+d.dir+"/part", flags...)
	d.sh("host-b", "umount part")
	moved(d.ctx, t, p, "host-b", flags...)
	if got := d.sh("host-b", "cat whole/sub/file"); got != "row" {
		t.Errorf("the bind mount shows %q", got)
	}
}

func TestStorageOtherUserOnSource(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "echo row >ours; echo row >theirs")
	p := d.sleeper("exec 3<>$0/ours")
	const warning = "in a carried directory, and stays on the source"
	if r := d.carry(p, "host-b", "--rehearse"); warnsOf(r, warning) {
		t.Errorf("without another user: %v", r.Warnings)
	}
	other := d.sh("host-a", "exec 3>>theirs; cd /; sleep 1000 >&- 2>&- & echo $!")
	defer d.sh("host-a", "kill "+other)
	if r := d.carry(p, "host-b"); !warnsOf(r, d.dir+"/theirs open "+warning) {
		t.Errorf("with another user: %v", r.Warnings)
	}
}

func TestStorageUnpublishable(t *testing.T) {
	testenv.Long(t)
	testenv.Tool(t, "chattr")
	d := newLocalData(t, "echo data >file; touch -d @1 file")
	p := d.sleeper("exec 3<>$0/file")
	d.sh("host-b", "mount -t tmpfs tmpfs $0; cd $0; echo data >file; touch -d @1 file")
	for _, tt := range []struct{ block, want, remedy string }{
		{"chattr +i file", "chattr -ia", "chattr -ia file"},
		{"chattr +a .", "chattr -ia", "chattr -ia ."},
		{"mount --bind file file", "unmount", "umount file"},
		{"mount -o remount,ro $0", "mount it read-write", "mount -o remount,rw $0"},
	} {
		d.sh("host-b", tt.block)
		d.fails(p, "host-b", migrate.StateRefused, tt.want, "--carry-files=overwrite")
		d.fails(p, "host-b", migrate.StateRefused, tt.want, "--carry-files=overwrite", "--carry-directory", d.dir)
		d.sh("host-b", tt.remedy)
	}
	r := d.disturb(p, func() { d.sh("host-b", "mount --bind file file") })
	if r.State != migrate.StateAborted {
		t.Errorf("with a mount made during the migration: %s: %s", r.State, r.Reason)
	}
	d.sh("host-b", "umount file")
	d.carry(p, "host-b")
}

func TestStorageDirectoryInUse(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "echo data >file")
	p := d.sleeper("cd $0")
	d.sh("host-b", "echo data >file")
	var reader string
	r := d.disturb(p, func() { reader = d.sh("host-b", "exec 3<file; cd /; sleep 1000 >&- 2>&- & echo $!") })
	if r.State != migrate.StateAborted || !strings.Contains(r.Reason, "process "+reader+" has "+d.dir+"/file open") {
		t.Errorf("with a file opened during the migration: %s: %s", r.State, r.Reason)
	}
	d.fails(p, "host-b", migrate.StateRefused, "stop that process", "--carry-files=overwrite", "--carry-directory", d.dir)
	d.sh("host-b", "kill "+reader+"; while test -e /proc/"+reader+"/fd/3; do sleep 0.01; done")
	d.carry(p, "host-b")
}

// A failure that comes too late to abort the migration is no success, for any client.
func TestStorageIncomplete(t *testing.T) {
	testenv.Long(t)
	testenv.Tool(t, "chattr")
	d := newLocalData(t, "echo data >file")
	d.sh("host-b", "mount -t tmpfs tmpfs $0")
	f := &fault{t: t, ctx: d.ctx, process: d.sleeper("exec 3<>$0/file")}
	f.holdAt("host-b", "committing")
	f.begin("--carry-directory", d.dir)
	f.await("the commit", f.isHeld)
	d.sh("host-b", "chattr +i .")
	f.letGo()
	r := settled(d.ctx, t, f.id)
	f.process.Arrived(r)
	watch := bed.Command(d.ctx, "watch", f.id)
	out, _ := watch.CombinedOutput() // the exit code is checked
	if code := watch.ProcessState.ExitCode(); code != 6 || r.State != migrate.StateDone || !r.Incomplete || !strings.Contains(string(out), "remains in "+d.dir+"/.pagurus-") {
		t.Errorf("exit code %d: %+v: %s", code, r, out)
	}
	if got := d.sh("host-b", "cat .pagurus-*/.pagurus-*/file"); got != "data" {
		t.Errorf("the staged copy has %q", got)
	}

	legacy := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", bed.Lab.Sockets()[0])
	}}}
	resp, err := legacy.Get("http://pagurus/v1/migrations/" + f.id)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&r); err != nil || r.State != "INCOMPLETE" {
		t.Errorf("a client of an earlier release sees %s, %v", r.State, err)
	}
}
