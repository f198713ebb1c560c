#!/bin/sh
# container-host.sh RUNTIME DIR prepares a lab host for a container runtime, and writes the command /run/rt for it.
# The runtime gets sockets and state directories of its own. DIR is shared by the hosts, and gets the image.
# OCI names the OCI runtime. CURRENT is a prefix with programs to use in place of Debian's, and STORE Docker's image store.
set -eu
runtime=$1 shared=$2 home=/srv/local/$1 oci=${OCI:-runc}
PATH=/usr/local/sbin:/usr/bin:/usr/sbin

# Hosts share these directories with the machine.
for dir in ${COVER:-/etc /var/lib /var/log /var/cache}; do
	mkdir -p "$home/cover$dir/upper" "$home/cover$dir/work"
	mount -t overlay overlay -o "lowerdir=$dir,upperdir=$home/cover$dir/upper,workdir=$home/cover$dir/work" $dir
done

mount -t tmpfs -o mode=755 none /usr/local/sbin
limits=
if ! grep -qw pids /sys/fs/cgroup/cgroup.controllers; then
	# The lab has no cgroup controllers. It uses conda-forge's crun, which cannot load device rules; Debian's needs CAP_SYS_RESOURCE.
	cat >/usr/local/sbin/crun <<-END
		#!/bin/sh
		for word; do
			shift
			if [ "\${last:-}" = --bundle ]; then
				/usr/bin/jq -c 'del(.linux.resources)' "\$word/config.json" >"\$word/lab.json"
				set -- "\$@" "\$word" --config "\$word/lab.json"
			else
				set -- "\$@" "\$word"
			fi
			last=\$word
		done
		exec /opt/pagurus-runtimes/bin/crun "\$@"
	END
	chmod +x /usr/local/sbin/crun
	limits='pids_limit = 0
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]'
	mkdir -p /etc/containers/containers.conf.d
	printf '[containers]\n%s\n[engine.runtimes]\ncrun = ["/usr/local/sbin/crun"]\n' "$limits" >/etc/containers/containers.conf.d/lab.conf
fi
if [ -n "${CURRENT:-}" ]; then
	for program in runc podman conmon containerd containerd-shim-runc-v2 ctr docker dockerd docker-proxy; do
		ln -s "$CURRENT/bin/$program" /usr/local/sbin
	done
	mkdir -p "$home/client/cli-plugins"
	ln -s "$CURRENT/bin/docker-compose" "$home/client/cli-plugins"
	mount -t tmpfs none "$CURRENT/etc/containers" # where this Podman looks
	cp /etc/containers/policy.json "$CURRENT/etc/containers"
	printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "/run/pagurus-podman"\n' "$home/root" | tee /etc/containers/storage.conf >"$CURRENT/etc/containers/storage.conf"
	cat >"$CURRENT/etc/containers/containers.conf" <<-END
		[containers]
		$limits
		default_sysctls = ["net.ipv4.ping_group_range=0 0"]
		seccomp_profile = "$CURRENT/share/containers/seccomp.json"
		[network]
		network_config_dir = "/etc/containers/networks"
		firewall_driver = "iptables"
		[engine]
		runtime = "$oci"
		events_logger = "file"
		conmon_path = ["$CURRENT/bin/conmon"]
		helper_binaries_dir = ["$CURRENT/lib/podman", "$CURRENT/bin", "/usr/libexec/podman"]
		[engine.runtimes]
		runc = ["/usr/local/sbin/runc"]
		crun = ["/usr/local/sbin/crun"]
	END
fi

# rootfs DIR [PATH...] makes a root file system with busybox, the paths and the libraries that they need.
rootfs() {
	root=$1
	shift
	mkdir -p "$root/bin" "$root/etc" "$root/data"
	mkdir -m 1777 "$root/tmp"
	cp /usr/bin/busybox "$root/bin"
	for applet in $(busybox --list); do [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"; done
	printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' >"$root/etc/passwd"
	printf 'root:x:0:\n' >"$root/etc/group"
	[ $# = 0 ] || cp -rL --parents "$@" $(ldd "$@" 2>/dev/null | grep -o '/[^ ]*\.so[^ :]* ' | sort -u) "$root"
}

podman="podman --log-level error --root $home/root --runroot /run/pagurus-podman --runtime $oci --cgroup-manager ${CGROUPS:-cgroupfs} --events-backend file"
if [ "$runtime" = runc ]; then
	rootfs "$home/rootfs" ${PROGRAMS:-}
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
docker) command="docker --config $home/client -H unix:///run/pagurus-docker.sock" ;;
esac
printf '#!/bin/sh\nPATH=%s exec %s "$@"\n' "$PATH" "$command" >/run/rt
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
	settings="\"deprecated-key-path\": \"$home/key.json\""
	[ -z "${CURRENT:-}" ] || settings="\"features\": {\"containerd-snapshotter\": $([ "${STORE:-}" = containerd ] && echo true || echo false)}"
	echo "{$settings}" >"$home/daemon.json"
	setsid dockerd --config-file "$home/daemon.json" -H unix:///run/pagurus-docker.sock --containerd /run/pagurus-containerd/sock \
		--data-root "$home/docker" --exec-root /run/pagurus-docker --pidfile /run/pagurus-docker.pid \
		--add-runtime "pagurus=${DATA_DIR:-/run/pagurus/data}/workloads/runc" --add-runtime crun=crun \
		--add-runtime "pagurus-crun=${DATA_DIR:-/run/pagurus/data}/workloads/crun" </dev/null >"$home/docker.log" 2>&1 &
	await /run/rt info
fi
case $runtime in
containerd) /run/rt images import "$shared/image.tar" ;;
podman | docker) /run/rt load -i "$shared/image.tar" ;;
esac
