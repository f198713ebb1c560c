package seeded

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

//go:embed runtime.go.txt
var added string

// patches say what follows, or replaces, a text that a file of package runtime has once.
var patches = []struct{ file, text, follows, replaces string }{
	// Who runs.
	{file: "proc.go", text: "func runqput(pp *p, gp *g, next bool) {", follows: "if seededPut(gp) { return };"},
	{file: "proc.go", text: "func runqempty(pp *p) bool {", follows: "if seededWaits() { return false };"},
	{file: "proc.go", text: "func runqget(pp *p) (gp *g, inheritTime bool) {", follows: "if pp.runnext == 0 && pp.runqhead == pp.runqtail { return seededGet(), false };"},
	{file: "synctest.go", text: "changegstatus(gp *g, oldval, newval uint32) {", follows: "seededStatus(gp, oldval, newval);"},
	{file: "synctest.go", text: "bubble.now = synctestBaseTime", follows: "; seeded.turn.set(gp)"},
	{file: "sema.go", text: "func internal_sync_nanotime() int64 {", follows: "if true { return 0 };"}, // no mutex is starved by the real clock

	// Processes.
	{file: "runtime2.go", text: "*synctestBubble", follows: "; seeded *SeededProcess"},
	{file: "proc.go", text: "newg.bubble = callergp.bubble", follows: "; newg.seeded = callergp.seeded"},
	{file: "time.go", text: "return sec, nsec, 0", replaces: "return seededNow(bubble)"},

	// Chance. Maps draw nothing from the sequence, as libraries fill some the first time alone; and those of interfaces, as a
	// context's children, keep an order that no address decides.
	{file: "select.go", text: "cheaprandn(", replaces: "seededRandn("},
	{file: "time.go", text: "t.rand = cheaprand()", replaces: "t.rand = seededRand()"},
	{file: "rand.go", text: "func rand() uint64 {", follows: "if getg().bubble != nil { return seeded.seed * 0x9e3779b97f4a7c15 };"},
	{file: "alg.go", text: "hashkey[i] = uintptr(bootstrapRand())", replaces: "hashkey[i] = uintptr(i+1) * 0x7f4a7c15"},
	{file: "alg.go", text: "key[i] = bootstrapRand()", replaces: "key[i] = uint64(i+1) * 0x9e3779b97f4a7c15"},
	{file: "alg.go", text: "func interhash(p unsafe.Pointer, h uintptr) uintptr {", follows: "if true { return h };"},
}

// writeOverlay writes the changed files of a GOROOT into a directory, and returns the file for go build -overlay.
func writeOverlay(goroot, dir string) (string, error) {
	source := filepath.Join(goroot, "src", "runtime")
	files := map[string]string{"seeded.go": added}
	for _, p := range patches {
		if files[p.file] == "" {
			content, err := os.ReadFile(filepath.Join(source, p.file))
			if err != nil {
				return "", err
			}
			files[p.file] = string(content)
		}
		if n := strings.Count(files[p.file], p.text); n != 1 {
			return "", fmt.Errorf("%s has %q %d times: e2e/sim/seeded/patch.go has to learn of this release of Go", filepath.Join(source, p.file), p.text, n)
		}
		if p.replaces == "" {
			p.replaces = p.text + p.follows
		}
		files[p.file] = strings.Replace(files[p.file], p.text, p.replaces, 1)
	}
	replace := make(map[string]string)
	for name, content := range files {
		replace[filepath.Join(source, name)] = filepath.Join(dir, name)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			return "", err
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, overlay, 0o600)
}
