"""Runs the SFTP guide with a real sshd, and Debian's configuration around the page's."""

from machines import SHARED, Machine
from office import OFFICE, USERS, Client, Office, save
from pages import Page

SSH_CONFIG = """
StrictHostKeyChecking accept-new
LogLevel ERROR
IdentityFile /srv/%r
"""


def sftp(user: str, command: str) -> str:
    return f"echo '{command}' | sftp -b - {user}@gateway"


def check_open_session(office: Office, laptop: Machine) -> None:
    """Upload in one session through all restarts."""
    laptop.type("mkfifo /tmp/batch && { sftp -b - alice@gateway </tmp/batch & }")
    laptop.type("exec 7>/tmp/batch && echo 'mkdir alice/session' >&7")
    office.server.eventually(f"test -d {OFFICE}/alice/session")
    for event in office.restarts():
        laptop.type(f"echo {event} >/tmp/up && echo 'put -f /tmp/up alice/session/{event}' >&7")
        office.server.eventually(f"grep -x {event} {OFFICE}/alice/session/{event}")
    laptop.type("exec 7>&- && wait $!")


def test_sftp_guide(office: Office) -> None:
    page = Page("docs/guide/sftp.md")
    [config, start], [upload] = page.section("The server"), page.section("Transferring files")
    server, gateway, laptop = office.server, office.gateway, office.network.boot("laptop")
    laptop.type(f"cd /srv && cp {laptop.file(SSH_CONFIG)} /etc/ssh/ssh_config")
    # The keys and settings of whoever runs the test must stay unused.
    laptop.type("mkdir -p ~root/.ssh && mount -t tmpfs -o mode=700 tmpfs ~root/.ssh")
    for user in USERS:
        laptop.type(f"ssh-keygen -q -t ed25519 -N '' -f {user} && cp {user}.pub {SHARED}/log/")
        gateway.type(f"cd /srv && cp {SHARED}/log/{user}.pub .")
    gateway.type("rm -f /etc/ssh/ssh_host_* /etc/ssh/sshd_config.d/* && ssh-keygen -A")
    save(gateway, config, "/etc/ssh/sshd_config.d/dfs.conf")
    gateway.run(start)
    laptop.run(upload)
    page.assert_complete()
    assert office.stored("project/plan.txt") == "alice:lab 660 Plan"

    client = Client(
        laptop,
        put=lambda user, path: sftp(user, f"put /tmp/up {path}"),
        get=lambda user, path: sftp(user, f"get {path} /tmp/down"),
        # sftp reports a file in an unreadable directory as missing.
        denied="Permission denied|not found",
    )
    office.check_permissions(client)
    office.check_data(client)
    laptop.refused("ssh alice@gateway true", "sftp connections only")
    laptop.refused(client.get("alice", "/etc/passwd"), "not found")
    assert "forcecommand none" in gateway.type("sshd -T -C user=root")

    server.type("dfs snapshot create /office first && dfs quota set /office --size 10G")
    client.write("bob", "project/plan.txt", "Changed")
    assert client.read("bob", ".snapshots/first/project/plan.txt") == "Plan"
    assert client.read("alice", ".snapshots/first/alice/private.txt") == "secret"
    client.assert_denied(client.get("bob", ".snapshots/first/alice/private.txt"))
    laptop.eventually(f"{sftp('bob', 'df -h')} | grep 10.0GB")

    check_open_session(office, laptop)
    gateway.eventually("umount /mnt/dfs")
    laptop.refused(client.put("alice", "project/absent.txt"), "Connection closed")
    gateway.type("mount /mnt/dfs")
    assert client.read("alice", "project/plan.txt") == "Changed"
