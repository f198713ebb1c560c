package e2e

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

func TestVolumes(t *testing.T) {
	c := newCluster(t)
	c.run("Ephemeral", testEphemeral)
	c.run("Disks", testDisks)
	c.run("Room", testRoom)
	c.run("Slow", testSlowCopy)
	c.run("Exits", testExitsBetweenSteps)
	c.run("Uninstall", testUninstall)
}

// volumes returns the phase and reclaim policy of the namespace's PersistentVolumes that a label selector matches.
func (c *cluster) volumes(selector string) string {
	return c.kubectl("get", "pv", "-l", selector, `-o=jsonpath={range .items[?(@.spec.claimRef.namespace=="`+c.namespace+`")]}{.status.phase} {.spec.persistentVolumeReclaimPolicy} {end}`)
}

func (c *cluster) applyf(format string, args ...any) {
	c.t.Helper()
	c.apply(fmt.Sprintf(format, args...))
}

// workload starts one of a kind on nodeA. spec has the fields of its pod's spec.
func (c *cluster) workload(kind, name, spec string) {
	c.t.Helper()
	c.kubectl("cordon", nodeB)
	pod := fmt.Sprintf("metadata: {name: %s, labels: {app: %[1]s}}, spec: {terminationGracePeriodSeconds: 1, %s}", name, spec)
	if kind == "Pod" {
		c.applyf("{apiVersion: v1, kind: Pod, %s}", pod)
	} else {
		c.applyf("{apiVersion: apps/v1, kind: %s, metadata: {name: %s}, spec: {selector: {matchLabels: {app: %[2]s}}, template: {%s}}}", kind, name, pod)
	}
	c.awaitReady(name)
	c.kubectl("uncordon", nodeB)
}

const (
	claimSpec = "accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}"
	withImage = `image: "localhost/test:1"`
	// redisOnVolume syncs each write to the volume v.
	redisOnVolume = `containers: [{name: main, ` + withImage + `, command: [redis-server, --dir, /v, --appendonly, "yes", --appendfsync, always],
		livenessProbe: {tcpSocket: {port: 6379}, periodSeconds: 2, timeoutSeconds: 10}, volumeMounts: [{name: v, mountPath: /v}]}]`
	onClaim = "volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]"
)

func (c *cluster) claim(class string) {
	c.applyf("{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {storageClassName: %s, %s}}", class, claimSpec)
}

// The second volume is mounted only by an init container.
func testEphemeral(c *cluster) {
	const ephemeral = "ephemeral: {volumeClaimTemplate: {spec: {" + claimSpec + "}}}"
	c.workload("Pod", "redis", redisOnVolume+`, volumes: [{name: v, `+ephemeral+`}, {name: seed, `+ephemeral+`}],
		initContainers: [{name: seed, `+withImage+`, command: [sh, -c, "echo kept >/seed/file"], volumeMounts: [{name: seed, mountPath: /seed}]}]`)
	id := c.runID("redis")
	c.exec("redis", "echo closed >/v/file")
	c.move("redis", nodeB)
	c.move("redis", nodeA)
	c.equal("the run ID and a file", c.runID("redis")+c.exec("redis", "cat /v/file"), id+"closed")
	seed := c.kubectl("get", "pv", c.kubectl("get", "pvc", "redis-seed", "-o=jsonpath={.spec.volumeName}"), "-o=jsonpath={.spec.hostPath.path}")
	c.equal("the init container's file", c.on(nodeA, "cat", seed+"/file"), "kept")
	c.kubectl("delete", "pod", "redis")
	c.await("the claims to end with their pod", func() bool { return c.kubectl("get", "pvc", "-o=name")+c.volumes("!pagurus.io/replaced") == "" })
}

// disk creates a volume of the type local, with a file system of its own.
func (c *cluster) disk(node, name, size string) string {
	dir := "/srv/local/" + name
	c.on(node, "sh", "-ec", `mkdir $0; truncate -s $1 $0.img; mkfs.ext4 -q $0.img; mount -o loop $0.img $0`, dir, size)
	c.applyf(`{apiVersion: v1, kind: PersistentVolume, metadata: {name: %s}, spec: {storageClassName: disks, capacity: {storage: 10Mi}, accessModes: [ReadWriteOnce],
		local: {path: %s}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%s]}]}]}}}}`, name, dir, node)
	return dir
}

// The kubelet mounts these volumes and applies fsGroup, as it does for CSI.
func testDisks(c *cluster) {
	c.applyf("{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: disks}, provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}")
	c.disk(nodeA, "first", "64M")
	c.claim("disks")
	c.workload("Deployment", "redis", "securityContext: {runAsUser: 65534, fsGroup: 2000}, "+redisOnVolume+", "+onClaim)
	state := func() string {
		return c.exec("redis", "stat -c '%n %a %u %g' /v /v/*; md5sum /v/key") + c.runID("redis")
	}
	c.exec("redis", "umask 077; head -c 20000000 /dev/urandom >/v/key")
	before := state()

	c.kubectl("create", "quota", "storage", "--hard=requests.storage=15Mi")
	c.kubectl("wait", "quota/storage", "--for=jsonpath={.status.used}")
	c.refusedByBoth("redis", nodeB, "exceeded quota")
	c.kubectl("delete", "quota", "storage")
	c.workload("Pod", "reader", "containers: [{name: main, "+withImage+"}], restartPolicy: Never, "+onClaim)
	c.refusedByBoth("redis", nodeB, "pod reader also uses the claim data")
	c.kubectl("patch", "pod", "reader", "-p", `{"spec": {"activeDeadlineSeconds": 1}}`) // it stays, as the pod of a finished Job does
	c.kubectl("wait", "pod/reader", "--for=jsonpath={.status.phase}=Failed")
	c.refusedByBoth("redis", nodeB, "available persistent volume")

	small := c.disk(nodeB, "small", "16M")
	c.refused("redis", nodeB, "not enough space for volume v")
	c.equal("the small disk", c.on(nodeB, "ls", "-A", small), "lost+found")
	used := c.disk(nodeB, "used", "64M")
	c.on(nodeB, "sh", "-c", "echo precious >"+used+"/file")
	c.refused("redis", nodeB, "already has data")
	c.equal("the used disk", c.on(nodeB, "cat", used+"/file"), "precious")

	c.disk(nodeB, "second", "64M")
	c.equal("the old volume is named", strings.Contains(c.move("redis", nodeB), "the old volume first of the claim data is kept"), true)
	c.equal("the files and the run ID", state(), before)
	c.equal("the claim's volume", c.kubectl("get", "pvc", "data", "-o=jsonpath={.spec.volumeName}"), "second")
	c.nothingLeft()
}

// The destination has room for the temporary pod alone, because of a pod that the controller cannot see.
func testRoom(c *cluster) {
	const requests = "containers: [{name: main, " + withImage + ", resources: {requests: {cpu: %dm}}}]"
	share := runtime.NumCPU() * 400
	c.claim("local-path")
	c.workload("Pod", "large", fmt.Sprintf(requests, share)+", "+onClaim)
	other := *c
	other.namespace = "kube-public"
	other.workload("Pod", "other", fmt.Sprintf(requests, share)+", nodeName: "+nodeB)
	c.refused("large", nodeB, "host-b has no room for 2 such pods")
	other.kubectl("delete", "pod", "other")
	c.move("large", nodeB)
}

// A copy takes longer than the timeout and the pod's probes allow. A cancelled one leaves no volume.
func testSlowCopy(c *cluster) {
	c.claim("local-path")
	c.workload("Deployment", "redis", redisOnVolume+", "+onClaim)
	sum := c.exec("redis", "head -c 45000000 /dev/urandom | tee /v/file | md5sum")
	slowly := v1alpha1.Spec{BandwidthBytes: 1_000_000, TimeoutSeconds: 30}
	m := c.start("redis", slowly)
	c.await("the progress", func() bool { return strings.Contains(c.kubectl("get", "podmigrations"), "MiB, round 1 at") })
	c.kubectl("delete", "podmigration", m.Name)
	c.await("the new volume to go", func() bool { return c.volumes("") == "Bound Delete" })
	c.awaitPhase(c.start("redis", slowly), v1alpha1.Succeeded)
	c.equal("the file", c.exec("redis", "md5sum </v/file"), sum)
}

// A program ends in the temporary pod. A Job that completes there has migrated, and a crash is reported.
func testExitsBetweenSteps(c *cluster) {
	const program = `containers: [{name: main, ` + withImage + `, command: [sh, -c, "until [ -s /tmp/exit ]; do sleep 1; done; exit $(cat /tmp/exit)"]}]`
	exit := func(app, point, code, until string) *v1alpha1.PodMigration {
		release := c.holdController("end")
		m := c.start(app, v1alpha1.Spec{})
		release(func() { release = c.holdController(point) })
		release(func() {
			c.kubectl("exec", c.refresh(m).Pod.Name, "--", "sh", "-c", "(sleep 1; echo "+code+" >/tmp/exit) >/dev/null 2>&1 &")
			c.kubectl("wait", "pod/"+m.Status.Pod.Name, "--for=jsonpath="+until)
		})
		return m
	}
	c.claim("local-path")
	c.applyf("{apiVersion: batch/v1, kind: Job, metadata: {name: job}, spec: {template: {metadata: {labels: {app: job}}, spec: {restartPolicy: Never, %s, %s}}}}", program, onClaim)
	c.awaitReady("job")
	c.awaitPhase(exit("job", "bound", "0", "{.status.phase}=Succeeded"), v1alpha1.Succeeded)
	c.kubectl("wait", "job/job", "--for=condition=Complete")
	c.equal("the claims", c.kubectl("get", "pvc", "-o=name"), "persistentvolumeclaim/data")

	c.workload("Pod", "crash", program)
	c.awaitPhase(exit("crash", "created", "7", "{.status.containerStatuses[0].restartCount}=1"), v1alpha1.Incomplete)
}

// Pagurus and both pods go away right after the commit. No pod starts until it is back, and then with the latest data.
func testUninstall(c *cluster) {
	c.claim("local-path")
	c.workload("Deployment", "redis", redisOnVolume+", "+onClaim)
	release := c.holdController("committed")
	m := c.start("redis", v1alpha1.Spec{})
	release(func() {
		c.kubectl("exec", c.refresh(m).Step.Replacement.Name, "--", "redis-cli", "set", "written", "later")
		c.sh("helm uninstall pagurus --no-hooks --wait -n " + system)
		c.kubectl("delete", "pods", "--all")
		c.await("the lock", func() bool { return strings.Contains(c.kubectl("events"), "is moving a claim of this pod") })
		c.equal("pods", len(c.pods("")), 0)
		c.installExternal()
		c.kill(c.controller())
	})
	c.awaitPhase(m, v1alpha1.Incomplete)
	c.kubectl("wait", "replicasets", "--all", `--for=jsonpath={.metadata.annotations.pagurus\.io/unlocked-by}`)
	c.awaitReady("redis")
	c.await("the key", func() bool { return c.exec("redis", "redis-cli get written || true") == "later" })
	c.equal("the old volume has a time limit", m.Status.Volumes[0].KeptUntil != nil, false)
}
