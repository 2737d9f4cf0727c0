#!/usr/bin/env bash
# Unpacks Debian's kernel for the emulated client (guest.py), unless an earlier run left it. It
# installs nothing.
#
# Usage: kernel.sh DIR
#   DIR  receives vmlinuz, initrd, and lib/modules with the SMB client
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
here=$(dirname "$(realpath "$0")") dir=$(realpath -m "$1")
MODULES=(crypto drivers/{virtio,char/virtio_console.ko,net/{virtio_net,net_failover}.ko} lib
    fs/{9p,fscache,netfs,nls,smb} net/{9p,core,dns_resolver})
BOOT_MODULES=(virtio_pci virtio_console virtio_net 9pnet_virtio 9p)

if [ ! -e "$dir/vmlinuz" ]; then
    mkdir -p "$dir" && cd "$dir"
    package=$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: //p')
    apt-get -qq -o APT::Sandbox::User=root download "$package"
    dpkg-deb --fsys-tarfile "$package"_*.deb | tar -x --wildcards './boot/vmlinuz-*' \
        '*/modules.*' "${MODULES[@]/#/*/kernel/}"
    rm "$package"_*.deb
    depmod --basedir . "${package#linux-image-}"
    mv boot/vmlinuz-* vmlinuz
fi

cd "$dir"
rm -rf initramfs && mkdir initramfs
cp "$(command -v busybox)" initramfs/
cp "$here/init.sh" initramfs/init
modprobe --dirname . --set-version "$(ls lib/modules)" --show-depends --all "${BOOT_MODULES[@]}" |
    awk '$1 == "insmod" && !seen[$2]++ { printf "%s initramfs/%02d.ko\n", $2, ++count }' |
    xargs -n 2 cp
(cd initramfs && find . | busybox cpio -o -H newc 2>/dev/null) >initrd
