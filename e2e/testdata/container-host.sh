#!/bin/sh
# container-host.sh RUNTIME DIR prepares a lab host for a container runtime, and writes the command /run/rt for it.
# The runtime gets sockets and state directories of its own. DIR is shared by the hosts, and gets the image.
set -eu
runtime=$1 shared=$2 home=/srv/local/$1
PATH=/usr/bin:/usr/sbin

# Hosts share these directories with the machine.
for dir in ${COVER:-/etc /var/lib /var/log /var/cache}; do
	mkdir -p "$home/cover$dir/upper" "$home/cover$dir/work"
	mount -t overlay overlay -o "lowerdir=$dir,upperdir=$home/cover$dir/upper,workdir=$home/cover$dir/work" $dir
done

# rootfs DIR [PATH...] makes a root file system with busybox, the paths and the libraries that they need.
rootfs() {
	root=$1
	shift
	mkdir -p "$root/bin" "$root/etc" "$root/data"
	mkdir -m 1777 "$root/tmp"
	cp /usr/bin/busybox "$root/bin"
	for applet in $(busybox --list); do [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"; done
	printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' >"$root/etc/passwd"
	[ $# = 0 ] || cp -rL --parents "$@" $(ldd "$@" 2>/dev/null | grep -o '/[^ ]*\.so[^ :]* ' | sort -u) "$root"
}

podman="podman --log-level error --root $home/root --runroot /run/pagurus-podman --runtime runc --cgroup-manager ${CGROUPS:-cgroupfs} --events-backend file"
if [ "$runtime" = runc ]; then
	rootfs "$home/rootfs"
elif [ ! -e "$shared/image.tar" ]; then
	rootfs "$home/rootfs" ${PROGRAMS:-}
	tar -C "$home/rootfs" -cf "$home/rootfs.tar" .
	$podman import "$home/rootfs.tar" localhost/test
	$podman save -o "$shared/image.tar" localhost/test
	rm -r "$home/rootfs" "$home/rootfs.tar"
fi

case $runtime in
runc) command=runc ;;
podman) command=$podman ;;
containerd) command="ctr -a /run/pagurus-containerd/sock" ;;
docker) command="/usr/bin/docker -H unix:///run/pagurus-docker.sock" ;;
esac
printf '#!/bin/sh\nexec %s "$@"\n' "$command" >/run/rt
chmod +x /run/rt

await() {
	for _ in $(seq 300); do ! "$@" >/dev/null 2>&1 || return 0; sleep 0.2; done
	tail "$home"/*.log
	return 1
}
if [ "$runtime" = containerd ] || [ "$runtime" = docker ]; then
	cat >"$home/containerd.toml" <<-END
		version = 2
		root = "$home/containerd"
		state = "/run/pagurus-containerd"
		disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
		[grpc]
		address = "/run/pagurus-containerd/sock"
	END
	setsid containerd -c "$home/containerd.toml" </dev/null >"$home/containerd.log" 2>&1 &
	await ctr -a /run/pagurus-containerd/sock version
fi
if [ "$runtime" = docker ]; then
	echo "{\"deprecated-key-path\": \"$home/key.json\"}" >"$home/daemon.json"
	setsid dockerd --config-file "$home/daemon.json" -H unix:///run/pagurus-docker.sock --containerd /run/pagurus-containerd/sock \
		--data-root "$home/docker" --exec-root /run/pagurus-docker --pidfile /run/pagurus-docker.pid \
		--add-runtime "pagurus=${DATA_DIR:-/run/pagurus/data}/workloads/runc" </dev/null >"$home/docker.log" 2>&1 &
	await /run/rt info
fi
case $runtime in
containerd) /run/rt images import "$shared/image.tar" ;;
podman | docker) /run/rt load -i "$shared/image.tar" ;;
esac
