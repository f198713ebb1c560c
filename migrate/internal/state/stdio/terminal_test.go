package stdio

import (
	"errors"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// What waits in a terminal is the same in one that is made from what was read of it.
func TestTerminalQueues(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	reader, err := kstate.NewTerminalReader()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	for _, tt := range []struct {
		name  string
		local uint32
		write []string // to the master; nothing: as much as there is room for
	}{
		{"empty", 0, []string{""}},
		{"full", 0, nil},
		{"raw", 0, []string{"a\nb\x04\x00\xff"}},
		{"lines", unix.ICANON, []string{"one\n", "end;", "half\x04\x04", "rest \xfe"}},
		{"quoted", unix.ICANON | unix.IEXTEN, []string{"a\x16\n\x16\x00b\n\x16"}},
		{"full of one line", unix.ICANON, []string{string(make([]byte, 5000)), "x"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := kind.NewTreeRestore(&image.Image{Terminals: make([]image.Terminal, 2)})
			defer r.Close()
			of := &r.Image.Terminals[0]
			of.Settings = image.TerminalSettings{Control: unix.CS8 | unix.CREAD | unix.B38400, Local: tt.local, Characters: make([]byte, 19), InputSpeed: 38400, OutputSpeed: 38400}
			of.Settings.Characters[unix.VEOL], of.Settings.Characters[unix.VEOF], of.Settings.Characters[unix.VLNEXT] = ';', 4, 0x16
			of.Left = true
			first, err := terminal(r, 0)
			if err != nil {
				t.Fatal(err)
			}
			for _, text := range tt.write {
				if err := writeAll(first.master, []byte(text)); err != nil {
					t.Fatal(err)
				}
			}
			for tt.write == nil {
				_, err1 := unix.Write(first.master, []byte("seven\n!"))
				_, err2 := unix.Write(first.slave, []byte("written"))
				if errors.Is(err1, unix.EAGAIN) && errors.Is(err2, unix.EAGAIN) {
					break
				}
			}
			var want *kstate.TerminalState
			for settled := false; !settled; {
				if want, err = reader.Read(first.master); err != nil {
					t.Fatal(err)
				}
				full := tt.write == nil
				settled = (len(want.Input.Behind) > 0) == full && (len(want.Output.Behind) > 0) == full && (!full || len(want.Input.Taken)+len(want.Output.Taken) == 2*4095)
			}
			t.Logf("%d and %d bytes wait for the slave, %d and %d for the master", len(want.Input.Taken), len(want.Input.Behind), len(want.Output.Taken), len(want.Output.Behind))
			r.Image.Terminals[1] = *of
			r.Image.Terminals[1].Input, r.Image.Terminals[1].Output = want.Input, want.Output
			second, err := terminal(r, 1)
			if err != nil {
				t.Fatal(err)
			}
			got, err := reader.Read(second.master)
			if diff := cmp.Diff(want, got); err != nil || diff != "" {
				t.Errorf("%v (-want +got):\n%s", err, diff)
			}
		})
	}
}
