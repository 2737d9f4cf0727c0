# shellcheck shell=bash
# Functions that build and boot an emulated Debian 12 with systemd. Sourced after lib.sh.
#
# make_root sets `base`, the Debian system that later runs reuse, and `root`, this run's copy of it.
# The directory `work` holds that copy, the disk image, and the guest's output in `out`.

BOOT_S=2400
BASE_PACKAGES=dbus,e2fsprogs,fuse3,iproute2,kmod,linux-image-amd64,python3,systemd-sysv,udev

# make_base DIR PACKAGES: a Debian root from this machine's package sources, unless an earlier run
# left it.
make_base() {
    [ "$(cat "$1.packages" 2>/dev/null)" != "$2" ] || return 0
    local sources=() file
    for file in /etc/apt/sources.list /etc/apt/sources.list.d/debian.sources; do
        [ ! -s "$file" ] || sources+=("$file")
    done
    rm -rf --one-file-system "$1"
    # shellcheck disable=SC2016 # mmdebstrap passes the root to its hooks as $1.
    mmdebstrap --quiet --variant=apt --include="$2" \
        --essential-hook='mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/usr/share/initramfs-tools/modules.d"' \
        --essential-hook='echo MODULES=list >"$1/etc/initramfs-tools/conf.d/small"' \
        --essential-hook='printf "%s\n" virtio_pci virtio_blk ext4 crc32c_generic >"$1/usr/share/initramfs-tools/modules.d/root"' \
        bookworm "$1" "${sources[@]}"
    say "$2" >"$1.packages"
}

# make_root NAME PACKAGES: a system that starts /opt/checks/checks at each boot. Its files are hard
# links to those of the base, so replace a file instead of writing to it.
make_root() {
    is_root || die "run this as root: it builds a system image"
    ensure_packages qemu-system-x86_64:qemu-system-x86 mmdebstrap:mmdebstrap mkfs.ext4:e2fsprogs || exit 1
    base=${CARGO_TARGET_DIR:-$ROOT/target}/$1
    mkdir -p "${base%/*}"
    make_base "$base" "$BASE_PACKAGES,$2"
    work=$(mktemp -d -p "${base%/*}" --suffix ".$1")
    trap 'rm -rf --one-file-system "$work"' EXIT
    root=$work/root
    cp -al "$base" "$root"
    mkdir "$root/opt/checks"
    cp "$ROOT/tests/guest/checks.service" "$root/etc/systemd/system/"
    ln -s ../checks.service "$root/etc/systemd/system/multi-user.target.wants/"
}

make_disk() { mkfs.ext4 -q -d "$root" "$work/disk" 6G >/dev/null; }

# boot QEMU_OPTION...: runs the guest, without a network, until it reboots or powers off.
boot() {
    timeout "$BOOT_S" qemu-system-x86_64 -accel tcg "$@" -no-reboot \
        -display none -monitor none -net none -serial stdio \
        -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" \
        -kernel "$(echo "$base"/boot/vmlinuz*)" -initrd "$(echo "$base"/boot/initrd*)" \
        -append "root=/dev/vda rw console=ttyS0 quiet panic=-1 systemd.getty_auto=no" </dev/null |
        sed -u 's/\r//g' | tee -a "$work/out"
}

# report SUITE: counts the results that the guest has printed, and fails unless all are good.
report() {
    local passed failed
    grep -q 'checks: finished' "$work/out" || die "the guest did not finish its checks"
    passed=$(grep -c 'checks: ok ' "$work/out" || true)
    failed=$(grep -c 'checks: FAILED ' "$work/out" || true)
    say "test result: $1. $passed passed; $failed failed; 0 ignored"
    [ "$failed" -eq 0 ]
}
