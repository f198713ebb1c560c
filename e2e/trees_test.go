package e2e

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestWorkers moves a process with workers that have its memory in common since they were forked: it crosses once, and takes up as
// much on the new host as before.
func TestWorkers(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 3*time.Minute)
	const size = 500 << 20
	p := start(ctx, t, "host-a", "$BIN/workload", "memory", "-threads", "1", "-rate", "1", "-size", "500MiB", "-workers", "20", "-ask", "$ASK")
	before, err := p.Memory()
	if err != nil || before < size*9/10 {
		t.Fatalf("%d MiB before the move, %v", before>>20, err)
	}
	for _, to := range []string{"host-b", "host-a"} {
		r := moved(ctx, t, p, to)
		after, err := p.Memory()
		if err != nil || after > before+before/20 || r.Bytes > before+before/20 {
			t.Errorf("%d MiB before the move, %d MiB after it, and %d MiB have crossed; %v", before>>20, after>>20, r.Bytes>>20, err)
		}
		before = after // less the first time, as pages of zeros take up nothing there
	}
	content(ctx, t, p)
}

// TestTrees moves trees of processes while they work on something that has one right result.
func TestTrees(t *testing.T) {
	testenv.Long(t)
	numbers := sha256.New()
	for i := range 20000 {
		fmt.Fprintln(numbers, i+1)
	}
	sum := fmt.Sprintf("%x  -\n", numbers.Sum(nil))
	var names []string
	for i := range 3000 {
		names = append(names, fmt.Sprintf("%x  files/%d/%d\n", sha256.Sum256(fmt.Appendln(nil, i)), i%60, i))
	}
	slices.Sort(names)
	for _, p := range []struct {
		name, needs string
		args        []string // they work until $DIR/end is there, and leave $DIR/result
		want        string
	}{
		{"pipeline", "awk", []string{"sh", "-c", `
			echo ready
			awk 'BEGIN { while (i < 20000) { print ++i; fflush(); while (i == 15000 && (getline line < "end") < 0) close("end") } }' |
				tr 0-9 a-j | tr a-j 0-9 | sha256sum >result.new
			mv result.new result
			while :; do sleep 1; done`, "$ASK"}, sum},
		{"find and sort", "find", []string{"sh", "-c", `
			export LC_ALL=C
			i=0
			while [ $i -lt 3000 ]; do
				[ $i -ge 60 ] || mkdir -p files/$i
				echo $i >files/$((i % 60))/$i
				i=$((i + 1))
			done
			echo ready
			until [ -e end ]; do
				find files -type f -print0 | xargs -0 -n 50 sha256sum | sort -S 64k -T . | sha256sum >>sums
			done
			sort -u sums >result.new
			mv result.new result
			while :; do sleep 1; done`, "$ASK"}, fmt.Sprintf("%x  -\n", sha256.Sum256([]byte(strings.Join(names, ""))))},
		{"shell that starts programs", "sh", []string{"sh", "-c", `
			echo ready
			i=0
			while [ $i -lt 20000 ]; do
				i=$((i + 1))
				echo $i
				while [ $i = 15000 ] && ! cat end 2>/dev/null; do
					[ "$(expr $i + 1 | cat)" = 15001 ] || echo wrong
				done
			done | sha256sum >result.new
			mv result.new result
			while :; do sleep 1; done`, "$ASK"}, sum},
		{"python pool", "python3", []string{"python3", script(t, "pool.py"), "$ASK"}, "ok"},
		{"parallel make", "cc", []string{"sh", "-c", `
			i=0
			while [ $i -lt 40 ]; do
				i=$((i + 1))
				echo "int f$i(void) { return $i; }" >f$i.c
				functions="$functions int f$i(void);" sum="$sum + f$i()" objects="$objects f$i.o"
			done
			echo "$functions int main(void) { return 0$sum != 820; }" >main.c
			printf 'program: main.o%s\n\t$(CC) -o $@ $^\n' "$objects" >Makefile
			echo ready
			until [ -e end ]; do
				rm -f *.o program
				# Not by execve, which says ETXTBSY while the frozen copy of a linker has the file open: the lab's hosts have one kernel.
				make -s -j4 program && /lib64/ld-linux-x86-64.so.2 ./program || echo wrong >>result.new
			done
			echo ok >>result.new
			mv result.new result
			while :; do sleep 1; done`, "$ASK"}, "ok\n"},
		{"PostgreSQL", "pgbench", []string{"sh", script(t, "postgres.sh"), "$ASK"}, "0|0|0|0\n"},
	} {
		t.Run(p.name, func(t *testing.T) {
			need(t, p.needs)
			ctx := limit(t, 3*time.Minute)
			process := start(ctx, t, "host-a", p.args...)
			dir := filepath.Dir(process.Ask)
			moved(ctx, t, process, "host-b", "--rehearse")
			for _, pids := range []string{"host", "private"} {
				for _, to := range []string{"host-b", "host-a"} {
					moved(ctx, t, process, to, "--pids", pids)
				}
			}
			if err := os.WriteFile(filepath.Join(dir, "end"), nil, 0o666); err != nil {
				t.Fatal(err)
			}
			var result []byte
			err := testbed.Await(ctx, "the result", func() (bool, error) {
				var err error
				result, err = os.ReadFile(filepath.Join(dir, "result"))
				return err == nil, nil
			})
			if err != nil || string(result) != p.want {
				t.Errorf("the result is %q, %v; it has written: %s", result, err, process.Output())
			}
		})
	}
}
