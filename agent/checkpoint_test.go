package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/pagurus-project/pagurus/coordinator/clustertest/certtest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/image"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// A client is migratectl as an agent hears it.
type client struct {
	*checkpoint.Talk
	t     *testing.T
	leave context.CancelFunc
}

func (h *host) talk(order checkpoint.Order) *client {
	t := h.cluster.t
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	stream, err := h.orders.Talk(ctx)
	if err != nil {
		t.Fatal(err)
	}
	c := &client{checkpoint.NewTalk(migratev1.TalkToAgent(stream)), t, cancel}
	if err := c.SayJSON(checkpoint.WordOrder, order); err != nil {
		t.Fatal(err)
	}
	return c
}

// last hears reports to the last one.
func (c *client) last() (r migrate.Report) {
	c.t.Helper()
	for !r.Settled {
		word, payload, err := c.Hear()
		if err != nil || word != checkpoint.WordReport {
			c.t.Fatalf("heard %d, %v", word, err)
		}
		if err := json.Unmarshal(payload, &r); err != nil {
			c.t.Fatal(err)
		}
	}
	return r
}

// file hears a whole file, between reports.
func (c *client) file() []byte {
	c.t.Helper()
	in, out := io.Pipe()
	defer in.Close()
	go func() {
		for left := -1; ; {
			word, payload, err := c.Hear()
			if err != nil {
				out.CloseWithError(err)
				return
			}
			if word == checkpoint.WordData {
				if left--; len(payload) == endBytes {
					left = 2 // the head of its signature, and that
				}
				if _, err := out.Write(payload); err != nil || left == 0 {
					return // nothing comes behind the end before it is said to be kept
				}
			}
		}
	}()
	var file bytes.Buffer
	f, err := checkpoint.NewReader(io.TeeReader(in, &file))
	if err == nil {
		_, err = io.Copy(io.Discard, f)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return file.Bytes()
}

// endBytes is how long the digest at the end of a file is, which comes by itself.
const endBytes = 32

// kept takes a checkpoint of a process that is really there, as agents look at it themselves first.
func (h *host) kept(stop bool) (c *client, pid int, file []byte) {
	t := h.cluster.t
	t.Helper()
	pid = child(t, "sleep", "1000").Process.Pid
	h.mu.Lock()
	h.processes[pid] = "running"
	h.mu.Unlock()
	c = h.talk(checkpoint.Order{Checkpoint: &checkpoint.Take{PID: pid, Stop: stop}})
	return c, pid, c.file()
}

func TestCheckpoint(t *testing.T) {
	c := newCluster(t)
	talk, pid, file := c.a.kept(false)
	if is := c.a.is(pid); is != "running" {
		t.Errorf("while the file is written the process is %s", is)
	}
	if err := talk.Say(checkpoint.WordKept, nil); err != nil {
		t.Fatal(err)
	}
	r := talk.last()
	if r.State != migrate.StateDone || r.PID != pid || r.From != "host-a" || r.DowntimeMS != 9 || len(r.Rounds) != 2 || r.WireBytes != uint64(len(file)) {
		t.Errorf("reported: %+v", r)
	}
	if about, err := checkpoint.Verify(bytes.NewReader(file)); err != nil || about.PID != pid || about.Host != "host-a" || about.Program != "test" {
		t.Errorf("the file: %+v, %v", about, err)
	}
	c.a.awaitEmptyJournal()
}

// A process that is to end does so when its file is kept, and not before, whoever dies.
func TestCheckpointStop(t *testing.T) {
	for name, end := range map[string]func(c *cluster, talk *client) (want string){
		"kept": func(c *cluster, talk *client) string {
			if err := talk.Say(checkpoint.WordKept, nil); err != nil {
				c.t.Fatal(err)
			}
			if r := talk.last(); r.State != migrate.StateDone {
				c.t.Errorf("reported: %+v", r)
			}
			return ""
		},
		"client gone": func(_ *cluster, talk *client) string {
			talk.leave()
			return "running"
		},
		"agent killed": func(c *cluster, _ *client) string {
			c.a.kill()
			c.a.start()
			return "running"
		},
		"agent killed when it was kept": func(c *cluster, talk *client) string {
			g := c.a.gate("dispose")
			if err := talk.Say(checkpoint.WordKept, nil); err != nil {
				c.t.Fatal(err)
			}
			g.reach(c.t)
			c.a.killAt(g)
			c.a.start()
			return ""
		},
		"agent stopped": func(c *cluster, _ *client) string {
			c.a.stop()
			c.a.start()
			return "running"
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			talk, pid, _ := c.a.kept(true)
			if is := c.a.is(pid); is != "frozen" {
				t.Errorf("before the file is kept the process is %s", is)
			}
			want := end(c, talk)
			c.a.awaitEmptyJournal()
			if is := c.a.is(pid); is != want {
				t.Errorf("the process is %q, not %q", is, want)
			}
			if c.log.count() > 0 {
				t.Error("the coordinators were told of what they do not know")
			}
		})
	}
}

func TestCheckpointRefused(t *testing.T) {
	c := newCluster(t)
	if r := c.a.talk(checkpoint.Order{Checkpoint: &checkpoint.Take{PID: pid}}).last(); r.State != migrate.StateRefused || len(r.Blockers) != 1 || r.Blockers[0].Code != migrate.CodeNoSuchProcess {
		t.Errorf("reported: %+v", r)
	}
	_, _, err := c.a.talk(checkpoint.Order{}).Hear()
	mustCode(t, err, codes.InvalidArgument)

	// What fails later leaves the process as it was.
	c.a.failing["send"] = 1
	sleep := child(t, "sleep", "1000").Process.Pid
	c.a.processes[sleep] = "running"
	r := c.a.talk(checkpoint.Order{Checkpoint: &checkpoint.Take{PID: sleep}}).last()
	if r.State != migrate.StateAborted || r.Reason != "send fails" || c.a.is(sleep) != "running" {
		t.Errorf("reported: %+v; the process is %s", r, c.a.is(sleep))
	}
	c.a.awaitEmptyJournal()
}

func TestRestore(t *testing.T) {
	c := newCluster(t)
	talk, pid, file := c.a.kept(false)
	if err := talk.Say(checkpoint.WordKept, nil); err != nil {
		t.Fatal(err)
	}
	talk.last()
	restore := func(file []byte) *client {
		talk := c.b.talk(checkpoint.Order{Restore: &checkpoint.Bring{}})
		if _, err := talk.Data().Write(file); err != nil {
			t.Fatal(err)
		}
		return talk
	}
	r := restore(file).last()
	if r.State != migrate.StateDone || r.PID != pid || r.From != "host-a" || r.To != "host-b" || c.b.is(pid) != "running" {
		t.Errorf("reported: %+v; the process is %s", r, c.b.is(pid))
	}
	c.b.awaitEmptyJournal()

	end := func() {
		c.b.mu.Lock()
		defer c.b.mu.Unlock()
		delete(c.b.processes, pid)
	}
	end()
	c.b.blockers = []migrate.Finding{{Code: migrate.CodePIDTaken}}
	if r := restore(file).last(); r.State != migrate.StateRefused || len(r.Blockers) != 1 || r.Blockers[0].Code != migrate.CodePIDTaken {
		t.Errorf("reported: %+v", r)
	}
	c.b.blockers = nil
	c.b.failing["prepare"] = 1
	if r := restore(file).last(); r.State != migrate.StateAborted || r.Reason != "prepare fails" {
		t.Errorf("reported: %+v", r)
	}
	// What is damaged on its way does not run, though all that the shell needs has come.
	damaged := bytes.Clone(file)
	damaged[len(damaged)-1] ^= 1
	if r := restore(damaged).last(); r.State != migrate.StateAborted || !strings.Contains(r.Reason, "damaged") {
		t.Errorf("reported: %+v", r)
	}
	// Half of a file, and then nobody.
	talk = restore(file[:len(file)-1])
	c.b.awaitJournal(func(entries int) bool { return entries > 0 }) // it has begun
	talk.leave()
	c.b.awaitEmptyJournal()
	c.b.must(map[int]string{})

	// An agent that dies when it was decided has the next one go on with it.
	g := c.b.gate("commit")
	restore(file)
	g.reach(t)
	c.b.killAt(g)
	c.b.start()
	c.b.awaitEmptyJournal()
	c.b.must(map[int]string{pid: "running"})
	end()
	g = c.b.gate("prepare")
	restore(file)
	g.reach(t)
	c.b.killAt(g)
	c.b.start()
	c.b.awaitEmptyJournal()
	c.b.must(map[int]string{})
}

// A process whose connections were left out is restored only if they are not missed.
func TestRestoreWithoutConnections(t *testing.T) {
	c := newCluster(t)
	m := fakeInventory(pid)
	m.Checkpoint = true
	m.Files = []image.File{{Kind: image.FileDevice, Path: os.DevNull, Cut: &image.Cut{Local: netip.MustParseAddrPort("10.0.0.1:80"), Remote: netip.MustParseAddrPort("10.0.0.2:4711")}}}
	file := func(m *image.Image) []byte {
		inventory, err := m.Encode()
		if err != nil {
			t.Fatal(err)
		}
		var file bytes.Buffer
		w, err := checkpoint.NewWriter(&file, checkpoint.About{Program: "v9", Host: "host-c"}, inventory, c.authority.Credentials(t, trust.RoleAgent, "host-c").Signer())
		if err == nil {
			_, err = w.Write([]byte("pages"))
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		return file.Bytes()
	}
	restore := func(file []byte, bring checkpoint.Bring) migrate.Report {
		talk := c.b.talk(checkpoint.Order{Restore: &bring})
		go func() { _, _ = talk.Data().Write(file) }() // not all of it is read
		return talk.last()
	}
	codesOf := func(r migrate.Report) (all []migrate.Code) {
		for _, b := range r.Blockers {
			all = append(all, b.Code)
		}
		return all
	}
	c.b.blockers = []migrate.Finding{{Code: migrate.CodeMemory}}
	r := restore(file(m), checkpoint.Bring{})
	if r.State != migrate.StateRefused || !slices.Equal(codesOf(r), []migrate.Code{migrate.CodeMemory, migrate.CodeConnections}) || !strings.Contains(r.Blockers[1].Detail, "10.0.0.1:80 to 10.0.0.2:4711") {
		t.Errorf("reported: %+v", r)
	}
	c.b.blockers = nil
	if r := restore(file(m), checkpoint.Bring{DropConnections: true}); r.State != migrate.StateDone {
		t.Errorf("reported: %+v", r)
	}
	m.Checkpoint = false
	if r := restore(file(m), checkpoint.Bring{}); !slices.Equal(codesOf(r), []migrate.Code{migrate.CodeUnreadable}) || !strings.Contains(r.Blockers[0].Detail, "migrate-agent v9") {
		t.Errorf("reported: %+v", r)
	}
}

// TestRestoreChanged: who can write a file, and has not its agent's key, has nothing run by that.
func TestRestoreChanged(t *testing.T) {
	c := newCluster(t)
	m := fakeInventory(pid)
	m.Checkpoint = true
	encoded, err := m.Encode()
	if err != nil {
		t.Fatal(err)
	}
	ours := c.authority.Credentials(t, trust.RoleAgent, "host-c").Signer()
	for _, tt := range []struct {
		name   string
		signer checkpoint.Signer
		from   string
		state  migrate.State
	}{
		{"unsigned", nil, "", migrate.StateRefused},
		{"by another host than it says", c.authority.Credentials(t, trust.RoleAgent, "host-d").Signer(), "", migrate.StateRefused},
		{"by another host than is asked for", ours, "host-d", migrate.StateRefused},
		{"by the host that is asked for", ours, "host-c", migrate.StateDone},
		{"by an operator", c.authority.Credentials(t, trust.RoleOperator, "anna").Signer(), "", migrate.StateRefused},
		{"by another cluster", certtest.New(t).Credentials(t, trust.RoleAgent, "host-c").Signer(), "", migrate.StateRefused},
		{"another inventory", &forger{Signer: ours, right: 1}, "", migrate.StateRefused},
		{"other pages", &forger{Signer: ours, right: 2}, "", migrate.StateAborted},
		{"as it was signed", ours, "", migrate.StateDone},
	} {
		var file bytes.Buffer
		w, err := checkpoint.NewWriter(&file, checkpoint.About{Host: "host-c"}, encoded, tt.signer)
		if err == nil {
			_, err = w.Write([]byte("pages"))
		}
		if err := errors.Join(err, w.Close()); err != nil {
			t.Fatal(err)
		}
		for _, unverified := range []bool{false, true} {
			talk := c.b.talk(checkpoint.Order{Restore: &checkpoint.Bring{From: tt.from, Unverified: unverified}})
			go func() { _, _ = talk.Data().Write(file.Bytes()) }() // not all of it is read
			if r := talk.last(); !unverified && r.State != tt.state || unverified && r.State != migrate.StateDone {
				t.Errorf("%s, unverified %v: %+v", tt.name, unverified, r)
			} else if r.State == migrate.StateDone {
				_ = c.b.turn(pid, "", "running") // must says so
			}
			c.b.must(map[int]string{})
		}
	}
}

// A forger has the right signatures of the first sections of a file, and for the others those of another content.
type forger struct {
	checkpoint.Signer
	right int
}

func (f *forger) Sign(digest []byte) ([]byte, error) {
	if f.right--; f.right < 0 {
		digest = []byte("what was there before")
	}
	return f.Signer.Sign(digest)
}
