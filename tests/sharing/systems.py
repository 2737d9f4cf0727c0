"""Starts, mounts and stops each file system. Servers run on the far side of the link."""

from __future__ import annotations

import contextlib
import os
import pwd
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar

from network import ROUTER

WAIT_S = 120
METRICS = f"{ROUTER}:9440"
Command = list[str | Path]


class BenchError(Exception):
    """A file system or a workload did not work."""


def as_user(name: str) -> Command:
    user = pwd.getpwnam(name)
    return ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]


def find_program(name: str) -> str | None:
    """Search the PATH and Debian's directories for servers."""
    postgres = sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
    return shutil.which(
        name, path=":".join(map(str, [*os.get_exec_path(), "/usr/sbin", *postgres]))
    )


def program(name: str) -> str:
    return find_program(name) or name


def accepts_connections(port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(5)
        return probe.connect_ex((ROUTER, port)) == 0


class System:
    """A new file system with its defaults and one replica."""

    # The programs that it needs, and how to install them.
    programs: ClassVar[tuple[str, ...]] = ()
    install_hint = ""
    # The ports that its clients connect to.
    ports: ClassVar[tuple[int, ...]] = ()
    # The user who runs the workloads.
    user = "root"
    # Rows whose final checks it is known to fail, with the reason. Those checks are left out.
    defects: ClassVar[dict[str, str]] = {}

    def __init__(self, directory: Path, logs: Path, server_host: int) -> None:
        self.directory, self.logs, self.server_host = directory, logs, server_host
        self.on_server: Command = ["nsenter", f"--net=/proc/{server_host}/ns/net"]
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "TMPDIR": str(directory),
            "DFS_IDENTITIES": str(directory / "identities"),
            # The variants with authentication secure their directories.
            "DFS_NO_AUTHENTICATION": "1",
        }
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.caches: dict[str, str] = {}

    def start(self) -> None:
        """Start the servers."""
        raise NotImplementedError

    def mount_command(self, point: Path, cache: str) -> Command:
        """Return a command that mounts the file system and stays in the foreground."""
        raise NotImplementedError

    def calls(self) -> Counter[str]:
        """Return the server's count of each request, if it reports them."""
        return Counter()

    def run(self, *command: str | Path) -> str:
        """Run a command to its end and return its output."""
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
        )
        if done.returncode:
            raise BenchError(f"{command[0]} exited with {done.returncode}: {done.stderr.strip()}")
        return done.stdout.strip()

    def spawn(self, name: str, command: Command, is_ready: Callable[[], bool]) -> None:
        """Start a process in the background and wait until it is ready."""
        with (self.logs / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command,
                cwd=self.directory,
                env=self.environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.wait_until(f"{name} to start", is_ready)

    def serve(self, name: str, port: int, *command: str | Path) -> None:
        """Start a server and wait until it listens."""
        self.spawn(name, [*self.on_server, *command], lambda: self.listens(port))

    def listens(self, port: int) -> bool:
        """Check the servers' socket table, because a relay would accept any connection."""
        tables = Path(f"/proc/{self.server_host}/net").glob("tcp*")
        return any(re.search(rf":{port:04X} 0+:0000 0A ", table.read_text()) for table in tables)

    def wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        """Poll a condition for as long as all processes are running."""
        deadline = time.monotonic() + WAIT_S
        while not condition():
            for name, process in self.processes.items():
                if process.poll() is not None:
                    raise BenchError(f"{name} exited with {process.returncode}")
            if time.monotonic() > deadline:
                raise BenchError(f"waited {WAIT_S} s for {what}")
            time.sleep(0.02)

    def mount(self, side: str, *flags: str) -> None:
        """Mount `a` or `b` with an empty cache, in place of its previous mount."""
        self.unmount(side)
        point = self.directory / side
        point.mkdir(exist_ok=True)
        cache = self.caches[side] = tempfile.mkdtemp(prefix="cache-", dir=self.directory)
        self.spawn(f"mount-{side}", [*self.mount_command(point, cache), *flags], point.is_mount)

    def unmount(self, side: str) -> None:
        """Unmount `a` or `b` if it is mounted, and remove its cache."""
        if process := self.processes.get(f"mount-{side}"):
            self.run("umount", self.directory / side)
            process.wait(WAIT_S)
            del self.processes[f"mount-{side}"]
            shutil.rmtree(self.caches.pop(side), ignore_errors=True)

    def wait_until_writable(self) -> None:
        """Wait for the data servers to register, which they do after they start to listen."""
        write = ["dd", "if=/dev/zero", "of=a/probe", "bs=256k", "count=1", "conv=fsync"]

        def is_writable() -> bool:
            with contextlib.suppress(BenchError):
                self.run(*as_user(self.user), *write)
                return True
            return False

        # SeaweedFS accepts one write, and then stalls the next until 15 s after its start.
        for _ in range(2):
            self.wait_until("a write to succeed", is_writable)

    def stop(self) -> None:
        """Discard the mounts and kill all processes."""
        for side in "ab":
            # --force aborts the FUSE connection, which frees any process that waits on it.
            detach = ["umount", "--force", "--lazy", "--no-canonicalize", self.directory / side]
            subprocess.run(list(map(str, detach)), stderr=subprocess.DEVNULL)
        for process in reversed(self.processes.values()):
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()


def dfs_program(name: str) -> Path:
    return Path(os.environ["DFS_BIN_DIR"], name)


class Dfs(System):
    """A single dfs server without authentication."""

    ports: ClassVar[tuple[int, ...]] = (7440,)

    def start(self) -> None:
        """Start the server."""
        self.start_server()

    def start_server(self, *flags: str) -> None:
        """Start the single server or the name server."""
        listen = (f"--listen={ROUTER}:7440", f"--metrics-listen={METRICS}")
        self.serve("server", 7440, dfs_program("dfs-server"), "--data=data", *listen, *flags)

    def start_store(self, port: int) -> None:
        """Start a file store."""
        flags = (
            f"--data=store-{port}",
            f"--listen={ROUTER}:{port}",
            f"--name-server={ROUTER}:7440",
        )
        self.serve(f"store-{port}", port, dfs_program("dfs-server"), "--role=store", *flags)

    def mount_command(self, point: Path, cache: str) -> Command:
        """Return the command of `dfs-fuse`."""
        return [dfs_program("dfs-fuse"), "-f", ROUTER, point, "-o", f"cache={cache}"]

    def calls(self) -> Counter[str]:
        """Read `dfs_rpc_total` from the metrics."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{METRICS}/metrics", timeout=WAIT_S) as reply:
            counts = re.findall(r'(?m)^dfs_rpc_total\{op="(.+)"\} (\d+)$', reply.read().decode())
        return Counter({request: int(count) for request, count in counts})


class DfsWithoutHistory(Dfs):
    """A single dfs server that keeps no history and counts no usage."""

    def start(self) -> None:
        """Start the server."""
        self.start_server("--no-history")


class DfsSecure(Dfs):
    """dfs with authentication and the invitation of a host, which squashes root."""

    # Exists everywhere, and differs from `nobody`, which a squashed root becomes.
    user = "daemon"
    invitation_flags: ClassVar[tuple[str, ...]] = ("--host",)

    def start(self) -> None:
        """Start the server and log in."""
        server = dfs_program("dfs-server")
        self.run(server, "secure", "--data=data")
        self.start_server(f"--root-owner={self.user}")
        invite = ("invite", "bench", "--data=data", *self.invitation_flags)
        invitation = self.run(*self.on_server, server, *invite)
        self.run(dfs_program("dfs"), "login", f"--server={ROUTER}", invitation)


class DfsPersonal(DfsSecure):
    """dfs with authentication, and mounts that act as one account on the server."""

    invitation_flags = (f"--as={DfsSecure.user}",)

    def mount_command(self, point: Path, cache: str) -> Command:
        """Return the command of a mount that root makes for the user."""
        account = pwd.getpwnam(self.user)
        owner = f"uid={account.pw_uid},gid={account.pw_gid}"
        return [*super().mount_command(point, cache), "-o", owner]


class DfsStores(Dfs):
    """A dfs name server and two separate file stores."""

    ports = (7440, 7441, 7442)

    def start(self) -> None:
        """Start the three servers."""
        self.start_server("--role=name", "--replicas=1", "--num-file-servers=2")
        for port in self.ports[1:]:
            self.start_store(port)


class DfsPostgres(Dfs):
    """A dfs name server with its metadata in PostgreSQL, and a separate file store."""

    programs = ("initdb", "postgres", "pg_isready")
    install_hint = "apt install postgresql"

    def start(self) -> None:
        """Start the database and both servers."""
        database, postgres = self.directory / "database", as_user("postgres")
        database.mkdir()
        shutil.chown(database, "postgres")
        self.run(*postgres, program("initdb"), "--auth=trust", "--no-sync", database)
        is_ready = [*self.on_server, program("pg_isready"), "--quiet", "--host=127.0.0.1"]
        # System V memory ends with the IPC namespace, whereas files in /dev/shm would stay.
        options: Command = ["-D", database, "-k", "", "--dynamic-shared-memory-type=sysv"]
        self.spawn(
            "postgres",
            [*self.on_server, *postgres, program("postgres"), *options],
            lambda: subprocess.run(is_ready, env=self.environment).returncode == 0,
        )
        url = "postgresql://postgres@127.0.0.1/postgres"
        self.start_server("--role=name", "--replicas=1", f"--metadata={url}")
        self.start_store(7441)


class MooseFs(System):
    """A MooseFS master and one chunk server."""

    programs = ("mfsmaster", "mfschunkserver", "mfsmount")
    install_hint = "apt install moosefs-master moosefs-chunkserver moosefs-client"
    ports = (9421, 9422)

    def start(self) -> None:
        """Write the configuration and start both servers."""
        here = self.directory
        (here / "chunks").mkdir()
        (here / "metadata.mfs").write_text("MFSM NEW")
        (here / "exports.cfg").write_text("* / rw,alldirs,maproot=0:0\n")
        (here / "disks.cfg").write_text(f"{here}/chunks\n")
        # MooseFS would otherwise raise its priority above that of the workload and the link.
        (here / "mfs.cfg").write_text(
            f"NICE_LEVEL=0\nWORKING_USER=root\nWORKING_GROUP=root\nMASTER_HOST={ROUTER}\n"
            f"DATA_PATH={here}\nEXPORTS_FILENAME={here}/exports.cfg\n"
            f"HDD_CONF_FILENAME={here}/disks.cfg\n"
        )
        for name, port in (("mfsmaster", 9421), ("mfschunkserver", 9422)):
            self.serve(name, port, program(name), "-f", "-c", here / "mfs.cfg", "start")

    def mount_command(self, point: Path, cache: str) -> Command:
        """Return the command of `mfsmount`, which has no disk cache."""
        return [program("mfsmount"), "-f", "-H", ROUTER, "-o", "mfsnice=0", point]


class SeaweedFs(System):
    """A SeaweedFS master, volume server and filer in one process."""

    programs = ("weed",)
    install_hint = "install the conda-forge package seaweedfs and add its bin directory to PATH"
    ports = (8080, 8888, 9333, 18080, 18888, 19333)
    defects: ClassVar = {
        "cp-a": "SeaweedFS 4.18 leaves the copies with modes 600 and 700",
        "rsync-changed": "SeaweedFS 4.18 gives the copies the current time",
    }

    def start(self) -> None:
        """Start the server."""
        # It creates sockets with fixed names in /tmp, so it gets its own directory as /tmp.
        private_tmp = ("unshare", "--mount", "sh", "-c", 'mount --bind . /tmp && exec "$@"', "sh")
        flags = ("-dir=/tmp", f"-ip={ROUTER}", "-volume.max=40", "-master.volumeSizeLimitMB=256")
        self.serve("server", 18888, *private_tmp, program("weed"), "server", "-filer", *flags)

    def mount_command(self, point: Path, cache: str) -> Command:
        """Return the command of `weed mount`."""
        flags = (f"-dir={point}", f"-cacheDir={cache}", f"-localSocket={point.name}.sock")
        return [program("weed"), "mount", f"-filer={ROUTER}:8888", *flags]


SYSTEMS: dict[str, type[System]] = {
    "dfs": Dfs,
    "dfs-plain": DfsWithoutHistory,
    "dfs-secure": DfsSecure,
    "dfs-personal": DfsPersonal,
    "dfs-postgres": DfsPostgres,
    "moosefs": MooseFs,
    "seaweedfs": SeaweedFs,
}
