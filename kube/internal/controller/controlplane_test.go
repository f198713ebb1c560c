package controller

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-logr/logr"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

const system = "pagurus-system"

func TestMain(m *testing.M) {
	ctrl.SetLogger(logr.Discard())
	if err := v1alpha1.AddToScheme(scheme.Scheme); err != nil {
		panic(err)
	}
	m.Run()
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// controlPlane runs an API server and the owners' controllers on loopback, with the chart's policies and roles.
func controlPlane(t *testing.T) *rest.Config {
	testenv.Long(t)
	tool := func(name string) string { return testenv.Tool(t, "/opt/pagurus-test/bin/"+name) }
	env := &envtest.Environment{BinaryAssetsDirectory: filepath.Dir(tool("kube-apiserver")), UseExistingCluster: new(false), ControlPlaneStartTimeout: testenv.Timeout, ControlPlaneStopTimeout: testenv.Timeout}
	env.ControlPlane.GetAPIServer().Configure().Set("enable-admission-plugins", "OwnerReferencesPermissionEnforcement").
		Set("advertise-address", "127.0.0.1").Set("endpoint-reconciler-type", "none")
	config, err := env.Start()
	check(t, err)
	t.Cleanup(func() { check(t, env.Stop()) })
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	check(t, os.WriteFile(kubeconfig, env.KubeConfig, 0o600))
	for _, args := range [][]string{
		{tool("helm"), "install", "pagurus", "../../../deploy/helm/pagurus", "-n", system, "--create-namespace", "--set", "allNamespaces=true,volumes.enabled=true"},
		{tool("kubectl"), "delete", "mutatingwebhookconfigurations,validatingwebhookconfigurations", "--all"},
		{tool("kubectl"), "create", "-f", "-"},
	} {
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Stdin = strings.NewReader("---\n" + storageClass)
		cmd.Env = []string{"KUBECONFIG=" + kubeconfig, "HOME=" + t.TempDir()}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%q: %v\n%s", args, err, out)
		}
	}
	owners := exec.CommandContext(t.Context(), tool("kube-controller-manager"), "--kubeconfig", kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--kube-api-qps=500", "--controllers=garbagecollector,deployment,replicaset,statefulset,job,pvc-protection,pv-protection,persistentvolume-binder,ephemeral-volume", "--pvclaimbinder-sync-period=2s", "--flex-volume-plugin-dir", t.TempDir())
	owners.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(t, owners.Start())
	t.Cleanup(func() { _ = owners.Wait() }) // it is killed
	return config
}
