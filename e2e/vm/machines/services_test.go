package machines

import "os/exec"

// The service addresses and ports of the workloads. Each starts on host-a.
const (
	redisIP, redisServer         = "10.88.0.100", redisIP + ":6379"
	containerIP, containerServer = "10.88.0.101", containerIP + ":8080"
	processIP, processServer     = "10.88.0.102", processIP + ":7000"
)

// startRedis enables Debian's unit, bound to a service address.
func (c cluster) startRedis() {
	c.a.t.Helper()
	c.a.sh("migratectl address add " + redisIP + "/24 --host host-a")
	c.both("sed -i 's/^bind .*/bind " + redisIP + "/; s/^protected-mode yes/protected-mode no/' /etc/redis/redis.conf")
	c.a.sh("systemctl enable --now redis-server")
	c.awaitServer(redisServer)
}

// waitForAddress follows the hint of check that makes Redis wait for its address at boot.
func (c cluster) waitForAddress() {
	c.a.t.Helper()
	c.both(hint(c.a.t, c.a.sh("migratectl check --unit redis-server"), "run on every host that has the unit: `(.*?)`"))
}

// startContainer follows docs/containers.md, and runs the container web with Docker's defaults and a memory limit.
func (c cluster) startContainer() {
	c.a.t.Helper()
	c.both(`mkdir -p /etc/docker
		echo '{"runtimes": {"pagurus": {"path": "/var/lib/pagurus-agent/workloads/runc"}}}' >/etc/docker/daemon.json
		systemctl enable --now docker`)
	c.copyImage("docker")
	c.a.sh("migratectl address add " + containerIP + "/24 --host host-a")
	c.a.sh("docker run --detach --name web --memory 128m --publish 8080:80 counter /counter :80")
	c.awaitServer(containerServer)
}

// copyImage gives a runtime on both hosts the same image, counter, as a registry would.
func (c cluster) copyImage(runtime string) {
	t := c.a.t
	t.Helper()
	pack := exec.CommandContext(t.Context(), "sh", "-ec", `tar -cf layer.tar counter
		printf '{"architecture":"amd64","os":"linux","config":{},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
			"$(sha256sum layer.tar | cut -d' ' -f1)" >config.json
		echo '[{"Config":"config.json","RepoTags":["docker.io/library/counter:latest"],"Layers":["layer.tar"]}]' >manifest.json
		tar -cf image.tar manifest.json config.json layer.tar`)
	pack.Dir, pack.Stderr = c.dist, t.Output()
	check(t, pack.Run())
	c.upload("image.tar", "/srv/image.tar")
	c.both(runtime + " load --input /srv/image.tar")
}

// startProcess starts a Python server from a login, as nohup would, and returns its PID.
func (c cluster) startProcess() string {
	c.a.t.Helper()
	c.upload("counter.py", "/srv/counter.py")
	c.a.sh("migratectl address add " + processIP + "/24 --host host-a")
	pid := c.a.sh("cd /; setsid python3 /srv/counter.py " + processIP + " 7000 </dev/null >/dev/null 2>&1 & echo $!")
	c.awaitServer(processServer)
	return pid
}
