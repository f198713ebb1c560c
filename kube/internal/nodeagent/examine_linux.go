package nodeagent

import (
	"cmp"
	"context"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/kube/internal/membership"
	"github.com/pagurus-project/pagurus/trust"
)

// Doctor runs that command of migratectl on the node.
func (n *Node) Doctor(ctx context.Context, out io.Writer, flags ...string) error {
	return n.examine(ctx, out, append([]string{"doctor"}, flags...))
}

// Bundle writes the node's debug bundle, with some logs by name.
func (n *Node) Bundle(ctx context.Context, archive io.Writer, logs map[string]string) error {
	dir, err := os.MkdirTemp(nodeRoot+homeDir, "bundle-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	in := func(name string) string { return filepath.Join(homeDir, filepath.Base(dir), filepath.Base(name)) }
	args := []string{"debug", "bundle", "--out", in("bundle")}
	for _, name := range slices.Sorted(maps.Keys(logs)) {
		args, err = append(args, "--log", in(name)), cmp.Or(err, os.WriteFile(nodeRoot+in(name), []byte(logs[name]), 0o600))
	}
	if err := cmp.Or(err, n.examine(ctx, io.Discard, args)); err != nil {
		return err
	}
	content, err := os.ReadFile(nodeRoot + in("bundle"))
	if err == nil {
		_, err = archive.Write(content)
	}
	return err
}

func (n *Node) examine(ctx context.Context, out io.Writer, args []string) error {
	migratectl := filepath.Join(homeDir, "bin", "migratectl")
	c, err := membership.Read(ctx, n.Client, n.Namespace)
	if err := cmp.Or(err, installProgram(migratectl)); err != nil {
		return err
	}
	args = append(args, "--kubernetes-node", "--agent-config", filepath.Join(dirOf(trust.RoleAgent, &c), configFile))
	if c.Has(n.Name) {
		args = append(args, "--coordinator-user=", "--coordinator-config", filepath.Join(dirOf(trust.RoleCoordinator, &c), configFile))
	}
	return onNode(func() error {
		cmd := exec.CommandContext(ctx, migratectl, args...)
		cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = "/", []string{nodePath}, out, os.Stderr
		return cmd.Run()
	})
}
