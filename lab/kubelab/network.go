package kubelab

import (
	"cmp"
	"context"
	"fmt"

	"github.com/pagurus-project/pagurus/lab"
)

// FlannelPrograms must be in PATH for [Options.Flannel]. tools/lab-network has the first.
var FlannelPrograms = []string{"lab-network", "coredns", "ipset"}

const cniConfig = `{"cniVersion": "1.0.0", "name": "lab", "plugins": [
  {"type": "bridge", "bridge": "cni0", "mtu": %d, "isDefaultGateway": true, "hairpinMode": true, "ipam": {"type": "host-local", "subnet": %q}}]}
`

const masquerade = `table ip kube-lab {
	chain out {
		type nat hook postrouting priority srcnat + 10
		ip saddr %s ip daddr != ` + podNetwork + ` masquerade
	}
}
`

// corefile has kubeadm's cache times, and no upstream server.
const corefile = `. {
	bind %v
	kubernetes cluster.local in-addr.arpa {
		kubeconfig %s lab
		ttl 30
	}
	cache 30
}
`

func subnetOf(h *lab.Host) string { return fmt.Sprintf("10.244.%d.0/24", h.Address().As4()[3]) }

func (c *Cluster) dnsServer() string {
	if c.options.Flannel {
		return c.ControlPlane.Address().String()
	}
	return "127.0.0.1" // none; avoids a warning for every pod
}

// prepareNetwork adds the files of a node's pod network, and returns the commands that set it up.
func (c *Cluster) prepareNetwork(h *lab.Host, files map[string]string) [][]string {
	const mtu, vxlanHeaders = 1500, 50
	commands := [][]string{{"sysctl", "net.ipv4.ip_forward=1"}, {"ip", "route", "add", serviceNetwork, "dev", "eth0"}}
	if c.options.Flannel {
		files["cni/lab.conflist"] = fmt.Sprintf(cniConfig, mtu-vxlanHeaders, subnetOf(h))
		files["flannel.json"] = `{"Network": "` + podNetwork + `", "Backend": {"Type": "vxlan"}}`
		files["Corefile"] = fmt.Sprintf(corefile, h.Address(), c.Kubeconfig())
		return commands
	}
	files["cni/lab.conflist"], files["masquerade.nft"] = fmt.Sprintf(cniConfig, mtu, subnetOf(h)), fmt.Sprintf(masquerade, subnetOf(h))
	for _, peer := range c.nodes {
		if peer != h {
			commands = append(commands, []string{"ip", "route", "add", subnetOf(peer), "via", peer.Address().String()})
		}
	}
	return append(commands, []string{"nft", "-f", Home + "/masquerade.nft"})
}

// startNetwork is called once a node has registered.
func (c *Cluster) startNetwork(ctx context.Context, h *lab.Host) error {
	err := c.await(ctx, "patch", "node", h.Name(), "-p", fmt.Sprintf(`{"spec": {"podCIDR": %q}}`, subnetOf(h)))
	if err != nil || !c.options.Flannel {
		return err
	}
	if h == c.ControlPlane {
		err = daemon(ctx, h, "coredns", "-conf", Home+"/Corefile")
	}
	return cmp.Or(err,
		daemon(ctx, h, "lab-network", c.Kubeconfig(), Home+"/flannel.json", h.Address().String()),
		c.await(ctx, "wait", "node/"+h.Name(), "--for=condition=NetworkUnavailable=false"))
}
