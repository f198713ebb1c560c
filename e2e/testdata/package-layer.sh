#!/bin/sh
# Usage: package-layer.sh HOST PACKAGE...
#
# Installs Debian packages as on a machine named HOST, into overlay layers for /etc, /usr, /var and /srv, and prints
# the directory that has them. This machine's own files stay as they are. The result is cached until its packages change.
set -eu
host=$1
shift
cache=${XDG_CACHE_HOME:-$HOME/.cache}/pagurus/layers
name=$cache/$host-$(echo "$*" | sha256sum | cut -c1-8)
layer=$name-$(cat "$0" /var/lib/dpkg/status | sha256sum | cut -c1-8)
mkdir -p "$cache/archives/partial"
exec 9>"$cache/lock"
flock 9
echo "$layer"
[ ! -e "$layer/complete" ] || exit 0

exec >&2
rm -rf "$name"-*
mkdir "$layer"
cd "$layer"
set -- apt-get -qy --no-install-recommends -o Debug::NoLocking=1 -o Dir::Cache::archives="$cache/archives" \
	-o APT::Sandbox::User=root -o DPkg::Options::=--force-unsafe-io install "$@"
"$@" --download-only || { apt-get -q update && "$@" --download-only; }
DEBIAN_FRONTEND=noninteractive PATH=/usr/sbin:/usr/bin unshare --net --uts --ipc --pid --fork --mount-proc sh -ec '
	for dir in /etc /usr /var /srv; do
		mkdir -p .$dir work$dir
		mount -t overlay -o lowerdir=$dir,upperdir=$PWD$dir,workdir=$PWD/work$dir overlay $dir
	done
	for dir in /run /tmp /dev/shm; do mount -t tmpfs none $dir; done
	mkdir -m 1777 /run/lock
	mount --bind -o ro /proc/sys /proc/sys
	ip link set lo up
	hostname $0
	rm -f /etc/hostname /etc/hosts /etc/resolv.conf /var/lib/man-db/auto-update
	echo $0 >/etc/hostname
	printf "127.0.0.1 localhost\n127.0.1.1 $0.lab.test $0\n" >/etc/hosts
	echo nameserver 127.0.0.1 >/etc/resolv.conf
	printf "#!/bin/sh\nexit 101\n" >/usr/sbin/policy-rc.d
	chmod +x /usr/sbin/policy-rc.d
	exec "$@"' "$host" "$@" 9>&-
rm -rf work
touch complete
