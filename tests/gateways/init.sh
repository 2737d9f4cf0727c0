#!/busybox sh
# shellcheck shell=dash
# The first process of the emulated client (guest.py). It takes over the files and the address of
# the test machine that runs the emulator, and executes the commands that arrive on a serial port.
# The kernel's command line sets `address` and `router`.
set -eu
/busybox mkdir -p /bin /new
/busybox --install -s /bin
for module in /*.ko; do insmod "$module"; done

mount -t 9p -o trans=virtio,msize=512000,cache=loose root /new
mount -t proc proc /new/proc
mount -t devtmpfs dev /new/dev
mount -t tmpfs tmpfs /new/tmp
ln -s /proc/self/fd /new/dev/fd
# Without a cache, because the test reads and writes these files too.
mount -t 9p -o trans=virtio shared /new/run/manual
mkdir -p /new/lib/modules
mount --bind /new/run/manual/kernel/lib/modules /new/lib/modules

ip link set lo up
ip address add "${address:?}" peer "${router:?}" dev eth0
ip link set eth0 up
ip route add default via "$router"
export PATH=/usr/sbin:/usr/bin HOME=/root
exec /busybox switch_root /new /bin/bash -c 'exec bash -o pipefail </dev/vport*'
