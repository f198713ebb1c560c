package nodeagent

import (
	"context"
	"crypto"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/BurntSushi/toml"

	"github.com/pagurus-project/pagurus/kube/internal/membership"
	"github.com/pagurus-project/pagurus/trust"
)

const configFile = "config.toml"

func idOf(role trust.Role) int {
	if role == trust.RoleCoordinator {
		return coordinatorID
	}
	return 0
}

// configure writes a daemon's files into a directory of the node. It reports whether the daemon can run, as it can after a failed renewal.
func (n *Node) configure(ctx context.Context, c *membership.Cluster, role trust.Role, dir string) (usable bool, err error) {
	in := func(name string) string { return filepath.Join(dir, name) }
	files := trust.Files{CA: in("ca.pem"), Cert: in("cert.pem"), Key: in("key.pem")}
	config := map[string]any{"advertise": n.Address, "join": c.Seeds(), "gossip_key_file": in("gossip.key"), "tls": files}
	if role == trust.RoleAgent {
		config["host"], config["data_dir"], config["hooks_dir"] = n.Name, agentDataDir, ""
	} else if config["name"], config["data_dir"] = n.Name, in("data"); !c.Founded {
		config["expect"] = 1
	}
	text, err := toml.Marshal(config)
	if err != nil {
		return false, err
	}
	write := func(path string, content []byte) error { return put(path, content, 0o640, idOf(role)) }
	var key crypto.Signer
	var claims trust.Claims
	err = onNode(func() (err error) {
		if key, err = trust.LoadKey(files.Key); errors.Is(err, fs.ErrNotExist) {
			var encoded []byte
			if key, encoded, err = trust.NewKey(); err == nil {
				err = write(files.Key, encoded)
			}
		}
		if role == trust.RoleCoordinator {
			err = errors.Join(err, os.MkdirAll(in("data"), 0o700), os.Chown(in("data"), coordinatorID, coordinatorID))
		}
		claims, _ = trust.LoadClaims(files.Cert) // it is requested below
		return errors.Join(err, write(files.CA, c.CA), write(in("gossip.key"), c.GossipKey), write(in(configFile), text))
	})
	if usable = err == nil && claims.Identity.Name == n.Name && time.Now().Before(claims.Expires); err != nil || usable && (n.daemons[role] == nil || time.Now().Before(claims.RenewAt())) {
		return usable, err // frozen processes may be waiting for the daemon, so it starts before a renewal
	}
	certificate, err := membership.RequestCertificate(ctx, n.Client, role, key)
	if err == nil {
		err = onNode(func() error { return write(files.Cert, certificate) })
	}
	return usable || err == nil, err
}
