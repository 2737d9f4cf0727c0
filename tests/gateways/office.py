"""The deployment of docs/guide/gateways.md, and the checks that apply to every protocol."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from machines import SHARED, Machine, Network
from pages import ROOT, Block, Page

# The served directory, on the gateway's mount and on the server's own.
OFFICE = "/mnt/dfs/office"
USERS = {"alice": 2001, "bob": 2002}
# Locks ten bytes of the shell's descriptor 7, in a process that stays until `UNLOCK`.
LOCK = """
import fcntl, os, signal, sys
reader, writer = os.pipe()
if holder := os.fork():
    os.close(writer)
    if not os.read(reader, 1):
        sys.exit(1)
    print(holder, file=open("/tmp/holders", "a"))
else:
    try:
        fcntl.lockf(7, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, int(sys.argv[1]))
    except (BlockingIOError, PermissionError):
        print("conflict", flush=True)
        sys.exit()
    os.write(writer, b".")
    signal.pause()
"""
UNLOCK = "kill $(cat /tmp/holders) && rm /tmp/holders && exec 7>&-"


@dataclass
class Client:
    """A client of the gateway. The functions take a user and a path, and return a command line."""

    machine: Machine
    # Copies the local file /tmp/up to the path.
    put: Callable[[str, str], str]
    # Copies the path to the local file /tmp/down.
    get: Callable[[str, str], str]
    # A regular expression for the error for missing permissions.
    denied: str

    def write(self, user: str, path: str, text: str) -> None:
        """Create or overwrite a file."""
        self.machine.type(f"echo {text} >/tmp/up && chmod 666 /tmp/up && {self.put(user, path)}")

    def read(self, user: str, path: str) -> str:
        """Return the text of a file."""
        self.machine.type(f"rm -f /tmp/down && {self.get(user, path)}")
        return self.machine.type("cat /tmp/down").strip()

    def assert_denied(self, command: str) -> None:
        """Run a command that must fail for lack of permissions."""
        status, output = self.machine.attempt(command)
        assert status != 0, command
        assert re.search(self.denied, output), command


def save(machine: Machine, block: Block, path: str) -> None:
    """Install a block as a configuration file, at the path that its page names."""
    assert f"`{path}`" in (ROOT / block.page.name).read_text(), f"{block} is not {path}"
    machine.type(f"cp {machine.file(block.text)} {path}")
    block.passed()


def lock(machine: Machine, start: int) -> str:
    """Return the command that runs `LOCK`."""
    return f"/usr/bin/python3 -IS {machine.file(LOCK)} {start}"


class Office:
    """An authenticated server with a mount of its own, and a gateway."""

    def __init__(self, network: Network) -> None:
        page = Page("docs/guide/gateways.md")
        [accounts], [start] = map(page.section, ["Accounts", "The server"])
        mount, directories = page.section("The mount")
        self.network, self.start = network, start.commands()[0]
        self.server, self.gateway = network.boot("server"), network.boot("gateway")
        for machine in self.server, self.gateway:
            machine.type(f"umask 022 && scripts/install --bin {SHARED}/artifacts >/dev/null")
            machine.run(accounts)
        [invitation] = re.findall(r"dfs-invite:\S+", self.server.run(start)[-1])
        self._assert_fails_without_the_mount(directories)
        self.gateway.run(mount, {"dfs-invite:…": invitation})
        self.gateway.run(directories)
        page.assert_complete()
        self.server.type("mkdir -p /mnt/dfs && mount -t dfs localhost:/ /mnt/dfs")

    def _assert_fails_without_the_mount(self, block: Block) -> None:
        self.gateway.type("mkdir -p /mnt/dfs")
        for command in block.commands():
            assert self.gateway.attempt(command)[0] != 0, command
        # This fails if a command has created anything.
        self.gateway.type("rmdir /mnt/dfs")

    def stored(self, path: str) -> str:
        """Return the owner, group, mode and text of a file, as the second mount sees them."""
        path = f"{OFFICE}/{path}"
        return self.server.type(f"stat --printf '%U:%G %a ' {path} && cat {path}").strip()

    def check_permissions(self, client: Client) -> None:
        """Check private files, the group `lab`, and changed modes, groups and ACLs."""
        for owner, other in ("alice", "bob"), ("bob", "alice"):
            private = f"{owner}/private.txt"
            client.write(owner, private, "secret")
            assert self.stored(private) == f"{owner}:{owner} 660 secret"
            assert client.read(owner, private) == "secret"
            client.assert_denied(client.get(other, private))
            client.assert_denied(client.put(other, f"{owner}/new.txt"))

        client.write("alice", "project/shared.txt", "Alice")
        client.write("bob", "project/shared.txt", "Bob")
        assert self.stored("project/shared.txt") == "alice:lab 660 Bob"

        self.check_restriction(client, "mode", "chmod 600", "alice", "bob")
        self.check_restriction(client, "group", "chown root:bob", "bob", "alice")
        self.check_restriction(client, "deny", "setfacl -m u:bob:-", "alice", "bob")
        grant = "chown root {0} && setfacl -m g::-,u:bob:r"
        self.check_restriction(client, "grant", grant, "bob", "alice")

    def check_restriction(
        self, client: Client, name: str, command: str, allowed: str, other: str
    ) -> None:
        """Apply a command to a new file on the second mount. Only `allowed` may then open it."""
        path = f"project/{name}.txt"
        client.write("alice", path, name)
        self.server.type(f"{command} {{0}}".format(f"{OFFICE}/{path}"))
        assert client.read(allowed, path) == name
        client.assert_denied(client.get(other, path))
        client.assert_denied(client.put(other, path))
        assert self.stored(path).endswith(f" {name}")

    def check_data(self, client: Client) -> None:
        """Check a large file in both directions, and changes from the second mount."""
        large = f"{OFFICE}/project/large"
        client.machine.type("head -c 3000001 /dev/urandom >/tmp/up && chmod 666 /tmp/up")
        client.machine.type(client.put("alice", "project/large"))
        assert self.server.type(f"cksum <{large}") == client.machine.type("cksum </tmp/up")
        self.server.type(f"head -c 2000001 /dev/urandom >{large}")
        client.machine.type(f"rm -f /tmp/down && {client.get('bob', 'project/large')}")
        assert self.server.type(f"cksum <{large}") == client.machine.type("cksum </tmp/down")
        for text in "one", "two":
            self.server.type(f"echo {text} >{large}")
            assert client.read("alice", "project/large") == text

    def restarts(self) -> Iterator[str]:
        """Cause each event that clients must survive, and yield its name afterwards."""
        self.server.stop_servers()
        self.server.type(self.start)
        yield "server"
        upgraded = self.gateway.type("dfs-fuse --upgrade /mnt/dfs")
        yield "upgrade"
        [daemon] = re.findall(r"served by process (\d+)", upgraded)
        self.gateway.type(f"kill -KILL {daemon}")
        self.gateway.eventually(f"test ! -e /proc/{daemon}")
        yield "crash"

    def check_locks(self, client: Machine, directory: str, restarts: Iterator[str]) -> None:
        """Check locks against the second mount, and that an open file keeps them in restarts.

        `directory` is the project on the client, whose shell must be able to write to it.
        """
        server = self.server
        client.type(f"exec 7>>{directory}/locked.txt && {lock(client, 1000)}")
        server.type(f"exec 7<>{OFFICE}/project/locked.txt && {lock(server, 2000)}")
        server.refused(lock(server, 1005), "conflict")
        client.refused(lock(client, 2005), "conflict")
        server.type(UNLOCK)
        client.eventually(lock(client, 2005))

        written = []
        for event in restarts:
            written.append(event)
            client.type(f"echo {event} | dd conv=fsync status=none >&7")
            assert server.type(f"cat {OFFICE}/project/locked.txt").split() == written
            server.refused(f"{lock(server, 1005)} 7<>{OFFICE}/project/locked.txt", "conflict")
        client.type(UNLOCK)
        server.eventually(f"{lock(server, 1005)} 7<>{OFFICE}/project/locked.txt")
