#!/usr/bin/env bash
# The first process of a test machine (machines.py), which starts it in new namespaces. It replaces
# the root with an overlay whose changes are in memory, and then waits for the end of its input.
#
# Usage: boot.sh NAME DIR SHARED CLONE
#   DIR      an empty directory for this machine's disks
#   SHARED   appears as /run/manual on all machines
#   CLONE    the repository, which appears as /clone, with an empty target directory
set -euo pipefail
[ $$ -eq 1 ] || { echo "this runs only as the first process of a PID namespace" >&2 && exit 2; }
name=$1 dir=$2 shared=$3 clone=$4
root=$dir/root layers=0

# overlay SOURCE TARGET
overlay() {
    local layer=$dir/memory/$((layers += 1))
    mkdir -p "$layer"/{upper,work} "$root$2"
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$layer/upper,workdir=$layer/work" "$root$2"
}

mkdir "$dir/memory"
mount -t tmpfs -o mode=755 tmpfs "$dir/memory"
overlay / /
# An overlay does not include the mounts below its source.
for path in /usr /usr/local /etc /opt /var "$HOME" "${CARGO_HOME:-/}" "${RUSTUP_HOME:-/}"; do
    [ ! -d "$path" ] || [ "$(findmnt -n -o TARGET -T "$path" | tail -n 1)" = / ] || overlay "$path" "$path"
done
overlay "$clone" /clone

mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
mount -t tmpfs -o mode=755 tmpfs "$root/run"
for device in null zero random urandom; do
    touch "$root/dev/$device"
    mount --bind "/dev/$device" "$root/dev/$device"
done
# With the mode that udev gives it, which the real machine may lack.
mknod -m 666 "$root/dev/fuse" c 10 229
ln -s /proc/self/fd "$root/dev/fd"
mkdir "$root/run/manual"
mount --bind "$shared" "$root/run/manual"
mkdir "$dir/disk"

mkdir "$root/run/host"
cd "$root"
pivot_root . run/host
cd /
# These directories start empty, on a real disk. They are mounted after the change of the root, so
# that no symbolic link can lead out of the machine.
for path in /srv /mnt /tmp /var/cache /etc/dfs /clone/target; do
    [ ! -L "$path" ] || rm "$path"
    mkdir -p "$path" "/run/host$dir/disk$path"
    mount --bind "/run/host$dir/disk$path" "$path"
done
chmod 1777 /tmp
umount --lazy /run/host

# An existing installation must not stand in for the one under test.
rm -f {/usr,/usr/local,"$HOME"/.cargo}/bin/dfs{,-*} /sbin/{mount.dfs,{,u}mount.fuse.dfs} \
    {/usr,/usr/local}/{lib/libdfs_pfs.*,lib/pkgconfig/dfs-pfs.pc,include/pfs.h} /etc/{hosts,fstab}
! grep -q libdfs_pfs /etc/ld.so.cache || ldconfig
echo "$name" >/proc/sys/kernel/hostname
cp /run/manual/hosts /etc/hosts

echo booted
# While it waits, bash also reaps the daemons that lost their parent.
read -r _ || true
