package machines

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
)

// A Network is a network namespace with a bridge for the machines. The namespace itself is the operator's workstation
// and the home of all clients, with the address 10.88.0.1.
type Network struct {
	namespace *os.File
	created   time.Time
}

// NewNetwork creates a network without machines.
func NewNetwork(ctx context.Context) (*Network, error) {
	n := &Network{created: time.Now()}
	err := osthread.Do(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		n.namespace, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	if err != nil {
		return nil, err
	}
	// A bridge without its own MAC address changes it when a port is added.
	err = n.configure(ctx, "link set lo up", "link add br0 up address 52:54:00:88:00:01 type bridge", "address add 10.88.0.1/24 dev br0")
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// Close releases the namespace, which disappears with its last process.
func (n *Network) Close() error { return n.namespace.Close() }

// enter runs f on a thread in the namespace.
func (n *Network) enter(f func() error) error {
	return osthread.Do(func() error {
		if err := unix.Setns(int(n.namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			return os.NewSyscallError("setns", err)
		}
		return f()
	})
}

// Run runs a command in the namespace. The command is killed if the test process dies.
func (n *Network) Run(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &unix.SysProcAttr{Pdeathsig: unix.SIGKILL}
	return n.enter(cmd.Run)
}

// Dial opens a TCP connection from the namespace to IP:PORT.
func (n *Network) Dial(ctx context.Context, address string) (conn net.Conn, err error) {
	err = n.enter(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp4", address)
		return err
	})
	return conn, err
}

// configure runs ip(8) commands.
func (n *Network) configure(ctx context.Context, commands ...string) error {
	var out strings.Builder
	cmd := exec.CommandContext(ctx, "ip", "-batch", "-")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(strings.Join(commands, "\n")+"\n"), &out, &out
	if err := n.Run(cmd); err != nil {
		return fmt.Errorf("configuring the network: %w: %s", err, out.String())
	}
	return nil
}
