"""Runs the NFS-Ganesha guide with the NFS client of Linux."""

from collections.abc import Iterator

from guest import Guest
from machines import Machine
from office import OFFICE, USERS, Client, Office, save
from pages import Block, Page

# It uses NFS 4.0.
LIST = "nfs-ls 'nfs://gateway/office?version=4'"
GIT = "git -c user.name=Alice -c user.email=alice@example.org"


def become(user: str) -> str:
    """Return a command prefix. It drops the groups, which the gateway must look up itself."""
    return f"setpriv --reuid {USERS[user]} --regid {USERS[user]} --clear-groups"


def start(gateway: Machine) -> None:
    gateway.type("ganesha.nfsd -F -L /dev/fd/2 -f /etc/ganesha/ganesha.conf &>/tmp/ganesha.log &")
    gateway.eventually("grep 'NFS SERVER INITIALIZED' /tmp/ganesha.log")


def stop(gateway: Machine) -> None:
    gateway.type("kill $! && wait $! && rm /tmp/ganesha.log")


def restarts(office: Office) -> Iterator[str]:
    """Add a restart of Ganesha, after which the client reclaims its open files and locks."""
    yield from office.restarts()
    stop(office.gateway)
    start(office.gateway)
    yield "ganesha"


def check_absent_mount(gateway: Machine, client: Client, mount: Block) -> None:
    """Check that nothing is exported without the mount, and that the page's remedy works."""
    stop(gateway)
    gateway.type("umount /mnt/dfs")
    start(gateway)
    client.machine.type("umount /mnt/office")
    client.machine.refused(mount.commands()[0], "No such file or directory")
    stop(gateway)
    gateway.type("mount /mnt/dfs")
    start(gateway)
    client.machine.run(mount)
    assert client.read("alice", "alice/private.txt") == "secret"


def test_ganesha_guide(office: Office) -> None:
    page = Page("docs/guide/ganesha.md")
    [config], [mount] = page.section("The export"), page.section("Mounting")
    gateway, host = office.gateway, office.network.boot("laptop")
    save(gateway, config, "/etc/ganesha/ganesha.conf")
    gateway.type("mkdir -p /run/ganesha && mount -t tmpfs tmpfs /var/lib/nfs")
    start(gateway)
    assert "project" in host.type(LIST)
    office.network.boot("desktop").refused(LIST, "NFS4ERR_NOENT")
    # nfs-ls never returns to reclaim its state, so each restart would wait 90 s for it.
    stop(gateway)
    gateway.type("rm -r /var/lib/nfs/ganesha")
    start(gateway)

    laptop = Guest(host)
    laptop.run(mount)
    page.assert_complete()
    laptop.type("umask 007")
    client = Client(
        laptop,
        put=lambda user, path: f"{become(user)} cp /tmp/up /mnt/office/{path}",
        get=lambda user, path: f"{become(user)} cat /mnt/office/{path} >/tmp/down",
        denied="Permission denied",
    )
    office.check_permissions(client)
    office.check_data(client)
    client.assert_denied("cat /mnt/office/alice/private.txt")

    # The page warns that Ganesha ignores ACLs.
    office.server.type(f"setfacl -m u:bob:- {OFFICE}/project/shared.txt")
    assert client.read("bob", "project/shared.txt") == "Bob"

    # Git creates its objects read-only, and then writes to them.
    commit = f"git init -q && git add . && {GIT} commit -qm first"
    laptop.type(f"{become('alice')} env -C /mnt/office/alice HOME=/tmp sh -c '{commit}'")
    office.server.type(f"{become('alice')} env HOME=/tmp git -C {OFFICE}/alice fsck --strict")

    # The client's shell is root, which the export maps to nobody.
    office.server.type(f"chmod o+rwx {OFFICE}/project")
    laptop.eventually("test -w /mnt/office/project")
    office.check_locks(laptop, "/mnt/office/project", restarts(office))
    check_absent_mount(gateway, client, mount)
