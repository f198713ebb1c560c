package firewall

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"
)

// deafen has the kernel's answers dropped.
func deafen(socket *netlink.Conn) error {
	nothing, err := bpf.Assemble([]bpf.Instruction{bpf.RetConstant{}})
	if err != nil {
		return err
	}
	return socket.SetBPF(nothing)
}

func TestNoAnswer(t *testing.T) {
	defer func(before time.Duration) { timeout = before }(timeout)
	timeout = 10 * time.Millisecond
	passing, err := New()
	if err != nil {
		t.Fatal(err)
	}
	nftables.WithSockOptions(deafen)(passing)
	passing.DelTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "pagurus-there-is-none"})
	if err := passing.Flush(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error(err)
	}
}
