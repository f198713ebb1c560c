package stdio

import (
	"math"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// TestCheckPrivilege asks for more than an agent may give that lacks
// CAP_SYS_RESOURCE: refused, and with --allow-degraded a warning.
func TestCheckPrivilege(t *testing.T) {
	own, err := task.OwnOOMScore()
	if err != nil {
		t.Fatal(err)
	}
	limit := func(number int, hard uint64) (all []image.Limit) {
		for i := range number + 1 {
			all = append(all, image.Limit{Hard: min(hard, kind.OwnHardLimit(i))})
		}
		all[number].Hard = hard
		return all
	}
	const larger = 1 << 40 // than any pipe-max-size
	for name, tt := range map[string]struct {
		image image.Image
		text  string
	}{
		"score": {image.Image{Processes: []image.Process{{PID: 7, OOMScoreAdj: own - 1}}}, "oom_score_adj"},
		"limit": {image.Image{Processes: []image.Process{{PID: 7, OOMScoreAdj: own, Limits: limit(unix.RLIMIT_NOFILE, math.MaxUint64)}}}, "hard RLIMIT_NOFILE"},
		"pipe":  {image.Image{Files: []image.File{{Kind: image.FilePipe}}, Pipes: []image.Pipe{{Bytes: larger}}}, "pipe"},
	} {
		t.Run(name, func(t *testing.T) {
			look := func(accept bool) *kind.Findings {
				c := &kind.Check{Findings: &kind.Findings{}, Consent: migrate.Options{AllowDegraded: accept}.Consent(), Image: &tt.image}
				for i := range tt.image.Processes {
					task.Scheduling.Check(c, &tt.image.Processes[i])
					task.Limits.Check(c, &tt.image.Processes[i])
				}
				for i := range tt.image.Files {
					PipeEnd.Check(c, &tt.image.Files[i])
				}
				return c.Findings
			}
			if kind.OwnCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0 {
				kindtest.OnlyBlocker(t, look(false).Blockers, "", "")
				return
			}
			kindtest.OnlyBlocker(t, look(false).Blockers, migrate.CodePrivilege, tt.text)
			accepted := look(true)
			kindtest.OnlyBlocker(t, accepted.Blockers, "", "")
			kindtest.OnlyBlocker(t, accepted.Warnings, migrate.CodePrivilege, tt.text)
		})
	}
}

// A pipe that is larger than this process may make it is copied and made as
// large as it may.
func TestLargePipe(t *testing.T) {
	most := mostPipe()
	if most == math.MaxInt {
		t.Skip("this process may make a pipe of any size")
	}
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(ends[0])
	defer unix.Close(ends[1])
	if _, err := unix.Write(ends[1], []byte("content")); err != nil {
		t.Fatal(err)
	}
	content, err := pipeContent(ends[0], 2*most)
	if err != nil || len(content) != 1 || string(content[0]) != "content" {
		t.Fatalf("it holds %q, %v", content, err)
	}
	// Pieces of little more than half a page take a page each.
	big := make([]byte, 2049)
	var more [2]int
	if err := unix.Pipe2(more[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(more[0])
	defer unix.Close(more[1])
	for range 10 {
		if _, err := unix.Write(more[1], big); err != nil {
			t.Fatal(err)
		}
	}
	if content, err := copyOfPipe(more[0], 5*image.PageSize); err == nil {
		t.Errorf("of ten pages of content %d pieces are copied", len(content))
	}
	r := kind.NewTreeRestore(&image.Image{Pipes: []image.Pipe{{Bytes: 2 * most, Content: content}}})
	defer r.Close()
	made, err := pipe(r, &image.File{})
	if err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 100)
	n, err := unix.Read(made[0], buf)
	if size, sizeErr := unix.FcntlInt(uintptr(made[0]), unix.F_GETPIPE_SZ, 0); err != nil || sizeErr != nil || string(buf[:n]) != "content" || size != most {
		t.Errorf("a pipe of %d bytes with %q, %v, %v", size, buf[:n], err, sizeErr)
	}
}
