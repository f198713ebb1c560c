#!/bin/sh
# Usage: image.sh DIRECTORY SUITE PACKAGE,...
# Fills DIRECTORY with a root file system image, its kernels and root's SSH key.
set -eu
dir=$1 suite=$2 packages=$3
root=$dir/root
mkdir "$dir"

keyring=/usr/share/keyrings/debian-archive-keyring.gpg
# The file system is discarded if the build fails, so dpkg need not sync.
mmdebstrap --mode=root --variant=apt --include="$packages" --dpkgopt=force-unsafe-io \
	--dpkgopt='path-exclude=/usr/share/locale/*' "$suite" "$root" \
	"deb [signed-by=$keyring] http://deb.debian.org/debian $suite main" \
	"deb [signed-by=$keyring] http://deb.debian.org/debian-security $suite-security main"

ssh-keygen -q -t ed25519 -N '' -C machines -f "$dir/key"
install -D -m 600 "$dir/key.pub" "$root/root/.ssh/authorized_keys"
echo '/dev/vda / ext4 defaults 0 1' >"$root/etc/fstab"

# A guest takes its name from the kernel's command line, its address from its MAC address, and makes its own machine ID.
rm -f "$root/etc/hostname" "$root/etc/resolv.conf" "$root/var/lib/dbus/machine-id"
: >"$root/etc/machine-id"
echo '127.0.0.1 localhost' >"$root/etc/hosts"
for host in a:11 b:12 c:13; do
	n=${host#*:}
	echo "10.88.0.$n host-${host%:*}" >>"$root/etc/hosts"
	printf '[Match]\nMACAddress=52:54:00:88:00:%s\n[Network]\nAddress=10.88.0.%s/24\n' "$n" "$n" >"$root/etc/systemd/network/$n.network"
done
systemctl --root="$root" enable systemd-networkd
# Tests enable the services that they use. The timers would start long jobs at random times.
systemctl --root="$root" disable docker.service docker.socket containerd.service redis-server.service postgresql.service
systemctl --root="$root" mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer logrotate.timer

cp "$root"/boot/vmlinuz-* "$root"/boot/initrd.img-* "$dir"
mkfs.ext4 -q -F -E lazy_itable_init=0,lazy_journal_init=0 -d "$root" "$dir/disk.raw" 6G
rm -rf "$root"
