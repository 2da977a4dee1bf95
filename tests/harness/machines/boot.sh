#!/usr/bin/env bash
# Start systemd on a copy of this machine: boot.sh DISK TARGET [SHARE]
# Run it in new namespaces, so that its processes and mounts end with it. The directory DISK keeps the
# changes from one boot to the next. The directory SHARE appears as /share, like a file server's export.
set -euo pipefail
umask 022 # services that do not run as root must be able to enter the new root
disk=$1 root=$1/root target=$2 share=${3:-}
mkdir -p "$disk"/{upper,work,root}
mount -t overlay -o "lowerdir=/,upperdir=$disk/upper,workdir=$disk/work" machine "$root"

mount -t proc proc "$root/proc"
mount --bind /proc/sys "$root/proc/sys"
mount -o remount,bind,ro "$root/proc/sys" # these settings belong to the real machine
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/tmp" # systemd empties it, which is slow if it has many files
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
mkdir "$root/dev/pts" "$root/dev/shm"
mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
for device in null zero full random urandom tty; do
  touch "$root/dev/$device"
  mount --bind "/dev/$device" "$root/dev/$device"
done

if [ ! -d "$disk/upper/source" ]; then # this is the first boot
  rm -rf "$root"/{etc,opt,var/lib}/heroctl # remove any installation of the real machine
  rm -rf "$root"/etc/systemd/system/{default,getty,multi-user,timers}.target.wants # and its services
  mkdir "$root/source" # the checkout; systemd would remove it from /tmp
fi
mount --bind "$(dirname "${BASH_SOURCE[0]}")/../../.." "$root/source"
mount -o remount,bind,ro "$root/source"
if [ -n "$share" ]; then
  mkdir -p "$root/share"
  mount --bind "$share" "$root/share"
fi

ip link set lo up
cd "$root"
mkdir -p before
pivot_root . before # with chroot, a service could not have its own root
umount --lazy /before
mount --make-rshared / # as on a real machine, because a child of systemd mounts credentials
exec /usr/bin/env -i container=test PATH=/usr/sbin:/usr/bin:/sbin:/bin \
  /lib/systemd/systemd --system --unit="$target"
