"""An emulated Linux, whose kernel has the SMB client that the real machine may lack."""

from machines import ADDRESSES, ROUTER, SHARED, Machine

CONSOLE = "log/console"
KERNEL_OPTIONS = "console=ttyS0 quiet no_timer_check panic=-1"
QEMU = f"""qemu-system-x86_64 -accel tcg -m 512 -nodefaults -no-reboot -display none
    -kernel {SHARED}/kernel/vmlinuz -initrd {SHARED}/kernel/initrd -serial file:{SHARED}/{CONSOLE}
    -virtfs local,path=/,mount_tag=root,security_model=none,multidevs=remap
    -virtfs local,path={SHARED},mount_tag=shared,security_model=none
    -netdev tap,id=net,ifname=tap0,script=no -device virtio-net-pci,netdev=net,romfile=
    -device virtio-serial -chardev stdio,id=shell -device virtserialport,chardev=shell"""


class Guest(Machine):
    """Replaces a machine's kernel: it has that machine's files and address, and one root shell."""

    def __init__(self, host: Machine) -> None:
        self.name, self.shared, self.servers = f"{host.name} (emulated)", host.shared, {}
        host.type("mkdir /dev/net && mknod /dev/net/tun c 10 200 && ip tuntap add tap0 mode tap")
        host.type("ip address flush eth0 && ip link add name bridge0 up type bridge")
        host.type("ip link set eth0 master bridge0 && ip link set tap0 up master bridge0")
        self.shells = [host.namespaces.shell()]
        # The host ends all its shells, and types into the last.
        host.shells.insert(0, self.shells[0])
        options = f"{KERNEL_OPTIONS} address={ADDRESSES[host.name]} router={ROUTER}"
        command = f"exec {' '.join(QEMU.split())} -append '{options}'"
        assert self.shells[0].stdin
        self.shells[0].stdin.write(f"{command}\n".encode())
        try:
            self.type("uname -r")
        finally:
            print((self.shared / CONSOLE).read_text(errors="replace"))
