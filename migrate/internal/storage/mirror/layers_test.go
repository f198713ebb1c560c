package mirror

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dirwatch"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// lowerFiles makes an image that has the names of a mutator.
const lowerFiles = `mkdir -p d/d d/e e/d usr/lib; seq 20000 >a; seq 9 >d/a; seq 5000 >d/d/b; seq 7 >e/d/a; ln -s d/a e/b; seq 10000 >usr/lib/big`

func shell(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// A layerPair mirrors a layer in place. Both directories are overlays of one image, or both are plain.
type layerPair struct {
	*pair
	legacy *LegacySender // nil: the present format
	old    *LegacyReceiver
}

// newLayerPair takes the mount options of the two overlays, or none.
func newLayerPair(t *testing.T, overlays ...string) *layerPair {
	top := testenv.FileSystem(t, "tmpfs")
	p := &layerPair{pair: &pair{t: t, source: top + "/source", copied: top + "/copy"}}
	shell(t, top, "mkdir source copy lower; cd lower; "+lowerFiles)
	layers := Layers{Roots: []string{p.source}}
	for i, options := range overlays {
		at := []string{p.source, p.copied}[i]
		must(t, os.Mkdir(at+".upper", 0o755), os.Mkdir(at+".work", 0o755))
		if err := unix.Mount("overlay", at, "overlay", 0, fmt.Sprintf("lowerdir=%s/lower,upperdir=%[2]s.upper,workdir=%[2]s.work,%s", top, at, options)); err != nil {
			testenv.Unsupported(t, err)
		}
		layers.Upper = map[string]string{p.source: p.source + ".upper"}
	}
	p.receiver, p.old = NewReceiver(ReceiverConfig{}), NewLegacyReceiver([]string{p.copied})
	p.receiver.AcceptLayers(Layers{Roots: []string{p.copied}})
	p.sender = NewSender(SenderConfig{Layers: layers, Names: dirwatch.New(), Send: p.sendRenamed})
	t.Cleanup(func() { must(t, p.sender.Close(), p.receiver.Close()) })
	return p
}

// sendRenamed makes up for the two layers having different paths.
func (p *layerPair) sendRenamed(ctx context.Context, message []byte, wait bool) ([]bool, error) {
	ops, err := decodeOps(message)
	for i := range ops {
		ops[i].Name = strings.Replace(ops[i].Name, p.source, p.copied, 1)
	}
	message, encodeErr := encodeOps(ops)
	must(p.t, err, encodeErr)
	return p.send(ctx, message, wait)
}

func (p *layerPair) useLegacy() {
	p.legacy = NewLegacySender(p.sender.config, []string{p.source})
	p.sender = p.legacy.Sender
}

func (p *layerPair) outline() {
	outline, err := Outline(p.t.Context(), p.sender.config.Layers, []string{p.source})
	must(p.t, err)
	must(p.t, p.old.Apply(outline))
}

func (p *layerPair) sync(final bool) {
	p.t.Helper()
	if p.legacy == nil {
		p.round(final)
	} else {
		must(p.t, p.legacy.Round(p.t.Context(), final, func(string) bool { return false }, p.old.Apply))
	}
}

// mustMatch ignores what the old format does not preserve: allocation, the times of directories, and hard links to other than regular files.
func (p *layerPair) mustMatch() {
	p.t.Helper()
	both := [][]string{describe(p.t, p.source), describe(p.t, p.copied)}
	for side, lines := range both {
		both[side] = slices.DeleteFunc(lines, func(line string) bool { return strings.HasPrefix(line, `"/`+unlinkedDir) })
		for i, line := range both[side] {
			if fields := strings.Fields(line); p.legacy != nil && strings.Contains(line, " links, ") {
				both[side][i] = line[:strings.LastIndex(line, "[")]
			} else if p.legacy != nil {
				both[side][i] = strings.Join(slices.Concat(fields[:1], fields[2:4], fields[5:]), " ")
			}
		}
	}
	if diff := cmp.Diff(both[0], both[1]); diff != "" {
		p.t.Fatalf("-source +copy:\n%s", diff)
	}
}

const (
	plainOverlay = "redirect_dir=off,metacopy=off,index=off"
	fullOverlay  = "redirect_dir=on,metacopy=on,index=off"
)

// eachLayer runs a test with both formats and each combination of overlay features.
func eachLayer(t *testing.T, test func(*testing.T, *layerPair)) {
	for name, overlays := range map[string][]string{
		"tmpfs": nil, "plain": {plainOverlay, plainOverlay}, "full": {fullOverlay, fullOverlay}, "mixed": {fullOverlay, plainOverlay},
	} {
		for _, format := range []string{"present", "legacy"} {
			t.Run(name+"/"+format, func(t *testing.T) {
				if name != "mixed" && (name != "tmpfs" || format == "legacy") {
					testenv.Long(t)
				}
				p := newLayerPair(t, overlays...)
				if overlays == nil {
					shell(t, p.source, lowerFiles)
				}
				if format == "legacy" {
					p.useLegacy()
				}
				test(t, p)
			})
		}
	}
}

func TestLayerChanges(t *testing.T) {
	changes := []string{
		"rm d/a; chmod 600 a; chown 7:8 e/d/a",  // a whiteout, and copies of metadata
		"rm -r d/d; mkdir d/d; echo new >d/d/c", // an opaque directory
		"mv e moved; echo more >>moved/d/a",
		"mv moved e; mv a e/a; ln e/a hard; mkfifo pipe; truncate -s 2M sparse; echo end >>sparse",
		"mkdir -p new/sub; seq 200000 >new/sub/f; ln -s nowhere new/soft; mv d new/d",
		"mv new d; rm hard; rm -r usr; echo file >usr",
		"rm -r d e; ln -s usr d",
	}
	for _, before := range testenv.Size([]int{2}, []int{0, 2, 3, len(changes)}) {
		t.Run(fmt.Sprint(before, " before"), func(t *testing.T) {
			eachLayer(t, func(t *testing.T, p *layerPair) {
				shell(t, p.source, strings.Join(changes[:before], "\n"))
				shell(t, p.copied, "mkdir -p run/lock; echo manager >run/lock/file") // the source has deleted these
				if before > 0 {
					p.outline()
				}
				p.sync(false)
				for _, change := range changes[before:] {
					shell(t, p.source, change)
					p.sync(true)
					p.mustMatch()
				}
				if p.sync(true); p.legacy == nil {
					must(t, p.receiver.FinishLayers())
					p.mustBeEqual()
				}
				p.mustMatch()
			})
		})
	}
}

// The layer changes during the outline, and during and between the rounds.
func TestRandomOperationsInLayer(t *testing.T) {
	for seed := range uint64(max(*seeds, testenv.Size(1, 10))) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			eachLayer(t, func(_ *testing.T, p *layerPair) {
				m := &mutator{rand.New(rand.NewPCG(seed, 0)), p.source}
				for round := range 20 {
					var running sync.WaitGroup
					running.Go(func() {
						for range m.IntN(min(60, 5+5*round)) {
							m.step()
						}
					})
					if round == 0 {
						p.outline()
					}
					p.sync(false)
					if running.Wait(); m.IntN(3) == 0 {
						p.sync(true)
						p.mustMatch()
					}
				}
			})
		})
	}
}

func TestLayerSendsOnlyChangedPages(t *testing.T) {
	p := newLayerPair(t, plainOverlay, plainOverlay)
	shell(t, p.source, "echo x >usr/lib/small")
	if pages := p.round(false); pages != 1 {
		t.Errorf("sent %d pages for one small file beside those of the image", pages)
	}
	shell(t, p.source, "seq 2000000 >large")
	p.round(false)
	overwrite(t, p.source+"/large", 5<<20)
	shell(t, p.source, "mv large usr/renamed")
	if pages := p.round(true); pages != 1 {
		t.Errorf("sent %d pages for a change of one page", pages)
	}
	must(t, p.receiver.FinishLayers())
	p.mustBeEqual()
}

func TestLayerEndsAtMountsAndRefusesDevices(t *testing.T) {
	eachLayer(t, func(t *testing.T, p *layerPair) {
		for _, dir := range []string{p.source, p.copied} {
			must(t, os.MkdirAll(dir+"/mnt/volume", 0o755), unix.Mount("tmpfs", dir+"/mnt/volume", "tmpfs", 0, ""), os.WriteFile(dir+"/mnt/volume/own", []byte(dir), 0o600))
		}
		p.outline()
		p.sync(false)
		must(t, unix.Unmount(p.source+"/mnt/volume", 0), os.RemoveAll(p.source+"/mnt/volume"))
		p.sync(true)
		if own, err := os.ReadFile(p.copied + "/mnt/volume/own"); err != nil || string(own) != p.copied {
			t.Errorf("the destination's mount holds %q: %v", own, err)
		}
		must(t, unix.Mknod(p.source+"/null", unix.S_IFCHR|0o600, int(unix.Mkdev(1, 3))))
		if _, err := Outline(t.Context(), p.sender.config.Layers, []string{p.source}); err == nil || !strings.Contains(err.Error(), "device node") {
			t.Errorf("outline with a device node: %v", err)
		}
	})
}

// The unit's user can replace a directory of its RuntimeDirectory= at any time.
func TestLayerDoesNotFollowLinks(t *testing.T) {
	p, outside := newLayerPair(t), t.TempDir()
	shell(t, p.copied, "ln -s "+outside+" dir")
	shell(t, p.source, "mkdir dir; echo a >dir/a")
	p.round(false)
	p.mustBeEqual()
	shell(t, p.copied, "rm -r dir; ln -s "+outside+" dir")
	shell(t, p.source, "echo b >dir/b")
	if _, err := p.sender.Survey(t.Context(), nil, true); err == nil {
		t.Error("the round succeeded")
	}
	if entries, err := os.ReadDir(outside); err != nil || len(entries) > 0 {
		t.Errorf("outside the layer: %v, %v", entries, err)
	}
}

func TestOpenFilesInLayer(t *testing.T) {
	p := newLayerPair(t, fullOverlay, plainOverlay)
	shell(t, p.source, "chmod 600 a; mv e moved")
	for path, want := range map[string]bool{"/a": true, "/moved/d/a": true, "/d/a": false, "/usr/lib/big": false, ".upper/a": false} {
		if got := p.sender.InLayer(p.source + path); got != want {
			t.Errorf("InLayer(%s) = %v", path, got)
		}
	}
	file, err := os.Open(p.source + "/usr/lib/big")
	must(t, err)
	defer file.Close()
	p.open = []OpenFile{{Object: 1, File: file, Path: file.Name()}}
	p.round(true)
	if _, _, kind := p.receiver.Find(p.copied + "/usr/lib/big"); kind != unix.S_IFREG || !p.receiver.Bound(1) {
		t.Error("the carried file of the lower layer has no name in the copy")
	}
	must(t, p.receiver.FinishLayers())
	p.mustBeEqual()
}

func TestOnlyAcceptedLayersAreWritten(t *testing.T) {
	dir := t.TempDir()
	for name, ops := range map[string][]op{
		"unknown layer":               {{Kind: opLayer, Node: firstNode, Name: dir}},
		"pruning a carried directory": {{Kind: opRoot, Node: firstNode, Name: "/source"}, {Kind: opPrune, Node: firstNode}},
	} {
		message, err := encodeOps(ops)
		must(t, err)
		if _, err := newReceiver(t, "/source", dir).Apply(message); !errors.Is(err, errInvalid) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// A file that was left out while it was open is sent once it is closed, and an unchanged one is not sent again.
func TestLegacySkipsOpenFiles(t *testing.T) {
	p := newLayerPair(t, plainOverlay, plainOverlay)
	p.useLegacy()
	shell(t, p.source, "echo open >open; seq 100000 >closed")
	must(t, p.legacy.Round(t.Context(), false, func(path string) bool { return path == p.source+"/open" }, p.old.Apply))
	if _, err := os.Stat(p.copied + "/open"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the open file was sent: %v", err)
	}
	sent := 0
	must(t, p.legacy.Round(t.Context(), true, func(string) bool { return false }, func(message []byte) error {
		sent += len(message)
		return p.old.Apply(message)
	}))
	if p.mustMatch(); sent > 4096 {
		t.Errorf("the second round has %d bytes", sent)
	}
}

// Each way of writing is tested alone, as in TestEveryWayOfWriting, but through an overlay that is a layer.
func TestEveryWayOfWritingInLayer(t *testing.T) {
	testenv.Long(t)
	program := writesProgram(t)
	ways, err := exec.Command(program).Output()
	must(t, err)
	for seed, way := range strings.Fields(string(ways)) {
		t.Run(way, func(t *testing.T) {
			p := newLayerPair(t, fullOverlay, plainOverlay)
			p.sender.config.Writes, p.sender.began = p.trackWrites(), time.Now().Add(time.Hour) // the files count as old
			data := *p.pair
			data.source += "/data"
			must(t, os.Mkdir(data.source, 0o755))
			finish := data.startWriter(program, seed, way)
			p.settle()
			before := describe(t, data.source)
			_, optional := optionalWays[way]
			if said := finish(); len(said) > 0 && !optional || len(said) == 0 && slices.Equal(before, describe(t, data.source)) {
				t.Errorf("the file was not modified: %q", said)
			}
			p.round(true)
			p.mustMatch()
		})
	}
}
