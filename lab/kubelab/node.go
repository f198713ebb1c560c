package kubelab

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/lab"
)

// unlimitedRunc hides a container's resource limits from runc, because lab hosts may have no cgroup controllers.
const unlimitedRunc = `#!/bin/sh
runc='%s'
for word; do
	[ "$last" != --bundle ] || config=$word/config.json
	last=$word
done
[ -n "$config" ] || exec "$runc" "$@"
ln "$config" "$config.lab" && jq -c '.linux.resources |= {devices}' "$config" >"$config.new" && mv "$config.new" "$config" && "$runc" "$@"
status=$?
mv "$config.lab" "$config"
exit $status
`

const containerdConfig = `version = 2
root = "` + Home + `/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "` + Image + `"
disable_apparmor = true
restrict_oom_score_adj = true
cni = {bin_dir = "` + cniDir + `", conf_dir = "` + Home + `/cni"}
`

const handlerConfig = `[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.pagurus]
runtime_type = "io.containerd.runc.v2"
pod_annotations = ["pagurus/*"]
options = {BinaryName = %q}
`

const kubeletConfig = `apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: %v
authentication: {x509: {clientCAFile: %q}}
authorization: {mode: AlwaysAllow}
tlsCertFile: %[2]q
tlsPrivateKeyFile: %q
containerRuntimeEndpoint: unix://` + ContainerdSocket + `
volumePluginDir: ` + Home + `/flex
resolvConf: ""
clusterDNS: [%s]
clusterDomain: cluster.local
protectKernelDefaults: true
cgroupsPerQOS: false
enforceNodeAllocatable: []
oomScoreAdj: 0
failSwapOn: false
localStorageCapacityIsolation: false
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
`

// machineSettings belong to the whole machine. The kubelet is shown the values that it wants, and may not write any.
var machineSettings = map[string]string{
	"vm/overcommit_memory": "1", "vm/panic_on_oom": "0", "kernel/panic": "10", "kernel/panic_on_oops": "1",
	"kernel/keys/root_maxkeys": "1000000", "kernel/keys/root_maxbytes": "25000000",
}

// prepareHost writes a node's configuration, and sets up its mounts and routes.
func (c *Cluster) prepareHost(ctx context.Context, h *lab.Host) error {
	runc, err := exec.LookPath("runc")
	if err != nil {
		return err
	}
	files := map[string]string{
		"upper/usr/local/sbin/runc": fmt.Sprintf(unlimitedRunc, runc),
		"containerd.toml":           containerdConfig,
		"kubelet.yaml":              fmt.Sprintf(kubeletConfig, h.Address(), c.file("lab.pem"), c.file("lab.key"), c.dnsServer()),
		"restart-containerd":        "#!/bin/sh\nkill $(cat " + Home + "/containerd.pid)\n",
	}
	if c.options.Wrapper != "" {
		files["containerd.toml"] += fmt.Sprintf(handlerConfig, c.options.Wrapper)
	}
	commands := c.prepareNetwork(h, files)
	for _, dir := range []string{"/etc", "/usr/local/sbin", "/var/lib", "/var/log"} {
		upper, scratch := Home+"/upper"+dir, Home+"/scratch"+dir
		commands = append(commands, []string{"mkdir", "-p", upper, scratch}, []string{"mount", "-t", "overlay", "overlay", "-o", "lowerdir=" + dir + ",upperdir=" + upper + ",workdir=" + scratch, dir})
	}
	for name, value := range machineSettings {
		files["sysctl/"+name], commands = value+"\n", append(commands, []string{"mount", "--bind", Home + "/sysctl/" + name, "/proc/sys/" + name})
	}
	root, err := h.Root()
	for name, content := range files {
		if path := filepath.Join(root, Home, name); err == nil {
			err = cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o700))
		}
	}
	for _, command := range commands {
		if err == nil {
			_, err = h.Exec(ctx, command...)
		}
	}
	return err
}

// startRuntime restarts containerd from a shell, because a lab daemon's restart would also kill the containers.
func (c *Cluster) startRuntime(ctx context.Context, h *lab.Host) error {
	const loop = "while :; do containerd --config " + Home + "/containerd.toml & echo $! >" + Home + "/containerd.pid; wait; sleep 0.2; done"
	err := h.Daemon("containerd").Run(ctx, "env", "PATH=/usr/local/sbin:"+os.Getenv("PATH"), "sh", "-c", loop)
	for err == nil {
		if _, missing := h.Exec(ctx, "test", "-S", ContainerdSocket); missing == nil {
			break
		} else if !wait.Sleep(ctx, 100*time.Millisecond) {
			err = fmt.Errorf("containerd has not started; see %s", h.Daemon("containerd").Log())
		}
	}
	for _, archive := range append([]string{c.file("image.tar")}, c.options.Images...) {
		if err == nil {
			_, err = h.Exec(ctx, "ctr", "-n", "k8s.io", "images", "import", archive)
		}
	}
	return err
}

func (c *Cluster) startNode(ctx context.Context, h *lab.Host) error {
	const role = "node-role.kubernetes.io/control-plane"
	node, args := "node/"+h.Name(), []string{"--config", Home + "/kubelet.yaml", "--kubeconfig", c.file(h.Name() + ".conf"), "--root-dir", KubeletDir, "--node-ip", h.Address().String()}
	registered := []string{"get", node}
	if h == c.ControlPlane {
		args, registered = append(args, "--register-with-taints", role+":NoSchedule"), []string{"label", node, role + "="}
	}
	return cmp.Or(
		daemon(ctx, h, "kubelet", args...),
		c.await(ctx, registered...),
		c.startNetwork(ctx, h),
		// The size of the conntrack table belongs to the machine too.
		daemon(ctx, h, "kube-proxy", "--kubeconfig", c.file("proxy.conf"), "--proxy-mode", c.options.ProxyMode, "--cluster-cidr", podNetwork, "--conntrack-max-per-core=0", "--oom-score-adj=0"),
		c.await(ctx, "wait", node, "--for=condition=Ready"),
		c.await(ctx, "get", "configmap/kube-root-ca.crt", "serviceaccount/default"))
}
