"""Runs the Samba guide with smbclient, and with the SMB client of Linux for open files."""

from guest import Guest
from machines import Machine
from office import OFFICE, USERS, Client, Office, save
from pages import Page

PASSWORD = "test-password"


def smbclient(user: str, command: str) -> str:
    return f"smbclient //gateway/office -U {user}%{PASSWORD} -c '{command}'"


def start_samba(gateway: Machine, page: Page) -> None:
    """Run the section that sets up the share, and answer the prompts for passwords."""
    config, start = page.section("The share")
    # Hide the Samba accounts of the real machine.
    gateway.type("mount -t tmpfs -o mode=755 tmpfs /var/lib/samba && mkdir /var/lib/samba/private")
    save(gateway, config, "/etc/samba/smb.conf")
    gateway.run(start, {"smbpasswd": f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -s"})
    gateway.eventually(smbclient("alice", "ls"))


def check_previous_versions(client: Client, version: str) -> None:
    client.write("bob", "project/plan.txt", "Changed")
    assert client.read("bob", f"{version}/project/plan.txt") == "Plan"
    assert client.read("alice", f"{version}/alice/private.txt") == "secret"
    client.assert_denied(client.get("bob", f"{version}/alice/private.txt"))


def check_quotas(office: Office, client: Client) -> None:
    desktop = client.machine
    desktop.eventually(f"{smbclient('bob', 'ls')} | grep '10485760 blocks of size 1024'")
    desktop.type("head -c 100M /dev/zero >/tmp/up")
    for quota in "/office", "--user bob":
        office.server.type(f"dfs quota set {quota} --size 8M")
        desktop.refused(client.put("bob", "bob/large"), "NT_STATUS_DISK_FULL")
        desktop.type(smbclient("bob", "rm bob/large"))
        office.server.type(f"dfs quota remove {quota}")


def check_notifications(office: Office, desktop: Machine) -> None:
    desktop.type(f"stdbuf -oL {smbclient('bob', 'notify project')} >/tmp/events &")
    # Nothing shows when the watch has started, so files are created until one is reported.
    for _ in range(1000):
        office.server.type(f"mktemp {OFFICE}/project/remote-XXXXXX")
        if "remote-" in desktop.type("cat /tmp/events"):
            break
    desktop.type("kill $! && grep remote- /tmp/events")


def test_samba_guide(office: Office) -> None:
    page = Page("docs/guide/samba.md")
    [upload], [schedule, versions], [quota] = map(
        page.section, ["Connecting", "Previous Versions", "Quotas"]
    )
    gateway, desktop = office.gateway, office.network.boot("desktop")
    start_samba(gateway, page)
    desktop.type(f"cd /srv && export PASSWD={PASSWORD}")
    desktop.run(upload)
    assert office.stored("project/plan.txt") == "alice:lab 660 Plan"
    desktop.refused("smbclient //gateway/office -U alice%wrong -c ls", "NT_STATUS_LOGON_FAILURE")
    desktop.refused("PASSWD= smbclient //gateway/office -U % -c ls", "NT_STATUS_ACCESS_DENIED")

    client = Client(
        desktop,
        put=lambda user, path: smbclient(user, f"put /tmp/up {path}"),
        get=lambda user, path: smbclient(user, f"get {path} /tmp/down"),
        denied="NT_STATUS_ACCESS_DENIED",
    )
    office.check_permissions(client)
    office.check_data(client)
    office.server.run(schedule)
    [listing] = desktop.run(versions)
    check_previous_versions(client, listing.split()[0])
    office.server.run(quota)
    check_quotas(office, client)
    page.assert_complete()
    check_notifications(office, desktop)

    gateway.type("service smbd stop")
    gateway.eventually("umount /mnt/dfs")
    gateway.type("service smbd start")
    desktop.eventually("smbclient -L gateway -U alice")
    desktop.refused(client.put("alice", "absent.txt"), "tree connect failed")
    gateway.type("mount /mnt/dfs")
    assert client.read("alice", "project/plan.txt") == "Changed"


def test_open_files_and_locks(office: Office) -> None:
    start_samba(office.gateway, Page("docs/guide/samba.md"))
    laptop = Guest(office.network.boot("laptop"))
    for user in USERS:
        options = f"user={user},password={PASSWORD},seal"
        laptop.type(f"mkdir /mnt/{user} && mount -t cifs -o {options} //gateway/office /mnt/{user}")

    # With an oplock, the second read would come from the client's cache.
    office.server.type(f"echo one >{OFFICE}/project/open.txt")
    read_again = "/usr/bin/python3 -ISc 'import os; os.write(1, os.pread(8, 100, 0))'"
    assert laptop.type(f"exec 8</mnt/bob/project/open.txt && {read_again}") == "one\n"
    office.server.type(f"echo two >{OFFICE}/project/open.txt")
    assert laptop.type(f"{read_again} && exec 8<&-") == "two\n"

    office.check_locks(laptop, "/mnt/alice/project", office.restarts())
