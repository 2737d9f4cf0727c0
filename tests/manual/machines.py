"""Disposable machines on a private network, on which commands run as if a user typed them.

A machine has its own mount, network, UTS, IPC and PID namespaces. It sees the programs of the real
machine through an overlay (boot.sh). All its processes and mounts end with its first process.
"""

import copy
import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path

from pages import INSTALL, ROOT, Block, Page

HERE = Path(__file__).resolve().parent
# The location of `Network.shared` on every machine.
SHARED = Path("/run/manual")
ROUTER = "192.0.2.254"
NAMES = ["server", "laptop", "desktop", "spare", "store1", "store2", "names2", "db", "gateway"]
# Further names of a machine.
ALIASES = {"db": " zk1 zk2 zk3"}
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(NAMES, 1)}
STEP_SECONDS = 180
POLL_SECONDS = 0.02
READY_LINES = ["dfs-server ready", "dfs-server stands by"]
# The variables that a machine inherits. Those of the test run, such as `DFS_*`, are left out.
INHERITED = ["HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"]

_numbers = count(1)


def wait_until(condition: Callable[[], bool], what: Callable[[], str]) -> None:
    """Poll a condition, and fail with `what` after the deadline."""
    deadline = time.monotonic() + STEP_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out after {STEP_SECONDS} s: {what()}"
        time.sleep(POLL_SECONDS)


def environment() -> dict[str, str]:
    """Return the environment of root's login shell, with the stand-ins for cargo and PyPI."""
    return {name: os.environ[name] for name in INHERITED if name in os.environ} | {
        "PATH": f"{SHARED}/bin:/usr/local/bin:{os.environ['PATH']}:/usr/sbin:/sbin",
        "USER": "root",
        "REAL_CARGO": shutil.which("cargo") or "",
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": f"{SHARED}/wheels",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    }


class Namespaces:
    """A process in new namespaces that prints `booted`, and exits at the end of its input."""

    def __init__(self, command: list[str]) -> None:
        unshare = ["unshare", "--mount", "--net", "--uts", "--ipc", "--pid", "--kill-child"]
        self.process = subprocess.Popen(
            unshare + command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment()
        )
        assert self.process.stdout
        assert self.process.stdout.readline() == b"booted\n", f"cannot start {command}"

    def configure(self, script: str) -> None:
        """Run a script in the network namespace only."""
        command = ["nsenter", f"--net=/proc/{self.process.pid}/ns/net", "sh", "-ec", script]
        subprocess.run(command, check=True, timeout=STEP_SECONDS, env=environment())

    def shell(self) -> "subprocess.Popen[bytes]":
        """Start a shell in all the namespaces."""
        ns = f"/proc/{self.process.pid}/ns"
        enter = [f"--{kind}={ns}/{kind}" for kind in ("net", "uts", "ipc")]
        enter += [f"--mount={ns}/mnt", f"--pid={ns}/pid_for_children"]
        bash = ["env", "--chdir=/clone", "bash", "-o", "pipefail"]
        command = ["nsenter", *enter, *bash]
        return subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0, env=environment())

    def end(self) -> None:
        """End the first process, whereupon the kernel kills all others."""
        if self.process.returncode is None:
            self.process.communicate(timeout=STEP_SECONDS)


class Machine:
    """A machine with a fresh clone of the repository, and a root shell in that clone."""

    def __init__(self, name: str, directory: Path, shared: Path) -> None:
        self.name, self.shared = name, shared
        boot = [str(word) for word in (HERE / "boot.sh", name, directory, shared, ROOT)]
        self.namespaces = Namespaces(boot)
        self.shells = [self.namespaces.shell()]
        # The status file of each running server, and the process ID of its shell.
        self.servers: dict[Path, str] = {}

    def user(self, name: str, number: int) -> "Machine":
        """Create an account with this user and group ID, and return its shell, with umask 022."""
        self.type(f"groupadd --non-unique --gid {number} {name}")
        self.type(f"useradd --non-unique --uid {number} --gid {number} -m -b /srv {name}")
        user = copy.copy(self)
        user.name, user.shells, user.servers = f"{name}@{self.name}", [self.namespaces.shell()], {}
        # The machine ends all its shells, and types into the last.
        self.shells.insert(0, user.shells[0])
        become = f"setpriv --reuid {number} --regid {number} --clear-groups"
        login = f"env -i -C /srv/{name} HOME=/srv/{name} PATH=/usr/local/bin:/usr/bin:/bin"
        # Bash reads a pipe byte by byte, so the new shell gets the following commands.
        assert user.shells[0].stdin
        user.shells[0].stdin.write(f"umask 022; exec {become} {login} bash -o pipefail\n".encode())
        return user

    def attempt(self, command: str) -> tuple[int, str]:
        """Run one command line, and return its exit status and output.

        A server that reports that it is ready has succeeded. It keeps its shell, and the next
        command runs in a new one.
        """
        name = f"log/{next(_numbers)}"
        output, status = self.shared / f"{name}.out", self.shared / f"{name}.status"
        for file in output, status, status.with_suffix(".shell"):
            file.touch()
            file.chmod(0o666)
        shell, started = self.shells[-1], time.monotonic()
        assert shell.stdin
        line = f"eval {shlex.quote(command)} </dev/null &>{SHARED}/{name}.out"
        line = f"echo $$ >{SHARED}/{name}.shell; {line}; echo $? >{SHARED}/{name}.status\n"
        shell.stdin.write(line.encode())

        def text() -> str:
            return output.read_text(errors="replace")

        def has_returned() -> bool:
            assert shell.poll() is None, f"the shell has exited: {command}\n{text()}"
            return bool(status.read_text()) or any(line in text() for line in READY_LINES)

        wait_until(has_returned, lambda: f"{command}\n{text()}")
        print(f"{self.name}# {command}   [{time.monotonic() - started:.1f} s]\n{text()}", end="")
        if code := status.read_text():
            return int(code), text()
        self.servers[status] = status.with_suffix(".shell").read_text().strip()
        self.shells.append(self.namespaces.shell())
        return 0, text()

    def type(self, command: str) -> str:
        """Run one command line that must succeed, and return its output."""
        status, output = self.attempt(command)
        assert status == 0, f"{self.name}# {command}\n{output}exit status {status}"
        return output

    def refused(self, command: str, reason: str) -> None:
        """Run one command line that must fail for this reason."""
        status, output = self.attempt(command)
        assert status != 0, f"{self.name}# {command}\n{output}has succeeded"
        assert reason in output, f"{self.name}# {command}\n{output}lacks '{reason}'"

    def run(self, block: Block, placeholders: dict[str, str] | None = None) -> list[str]:
        """Run a shell block with its placeholders filled in, and return each line's output."""
        commands = block.commands()
        for placeholder, value in (placeholders or {}).items():
            assert placeholder in block.text, f"{block} does not contain {placeholder}"
            commands = [command.replace(placeholder, value) for command in commands]
        outputs = [self.type(command) for command in commands]
        block.passed()
        return outputs

    def eventually(self, command: str) -> None:
        """Repeat a query until it succeeds."""
        wait_until(lambda: self.attempt(command)[0] == 0, lambda: command)

    def file(self, text: str, suffix: str = "") -> Path:
        """Write a file that all machines can read, and return its path there."""
        name = f"log/{next(_numbers)}{suffix}"
        (self.shared / name).write_text(text)
        return SHARED / name

    def stop_servers(self) -> None:
        """Terminate the servers that were left running. They must exit with status 0."""
        assert not any(status.read_text() for status in self.servers), "a server has exited"
        for shell in self.servers.values():
            self.type(f"kill $(grep -lsx 'PPid:.{shell}' /proc/[0-9]*/status | cut -d/ -f3)")
        wait_until(lambda: all(s.read_text() for s in self.servers), lambda: "the servers' exit")
        assert {status.read_text() for status in self.servers} == {"0\n"}
        self.servers.clear()

    def switch_off(self) -> None:
        """Kill every process, and discard every change."""
        self.namespaces.end()
        for shell in self.shells:
            if shell.returncode is None:
                shell.communicate(timeout=STEP_SECONDS)


class Network:
    """Machines that reach each other by name through a router, and reach nothing else."""

    def __init__(self, directory: Path, shared: Path) -> None:
        self.directory, self.shared = directory, shared
        self.machines: list[Machine] = []
        hosts = "".join(f"{ip} {name}{ALIASES.get(name, '')}\n" for name, ip in ADDRESSES.items())
        (shared / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        self.router = Namespaces(["sh", "-c", "echo booted; read -r _"])
        self.router.configure("echo 1 >/proc/sys/net/ipv4/ip_forward")

    def boot(self, name: str) -> Machine:
        """Start a new machine. It replaces an earlier one of that name."""
        for earlier in self.machines:
            if earlier.name == name and earlier.namespaces.process.returncode is None:
                earlier.type("ip link delete eth0")
                earlier.switch_off()
        directory = self.directory / f"{name}-{len(self.machines)}"
        directory.mkdir()
        machine, address = Machine(name, directory, self.shared), ADDRESSES[name]
        self.machines.append(machine)
        self.router.configure(f"""
            ip link add {name} type veth peer name eth0 netns {machine.namespaces.process.pid}
            ip address add {ROUTER} peer {address} dev {name}
            ip link set {name} up""")
        machine.namespaces.configure(f"""
            ip link set lo up
            ip address add {address} peer {ROUTER} dev eth0
            ip link set eth0 up
            ip route add default via {ROUTER}""")
        return machine

    def installed(self, name: str) -> Machine:
        """Start a new machine and install dfs from source."""
        machine = self.boot(name)
        machine.run(Page(INSTALL).section("From source")[0])
        return machine

    def switch_off(self) -> None:
        """End all machines and the router."""
        for machine in reversed(self.machines):
            machine.switch_off()
        self.router.end()
