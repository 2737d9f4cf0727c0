"""The processes of one test, on loopback ports and in a directory of their own."""

import contextlib
import os
import shutil
import signal
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc

import support
from basic_store import BasicStore
from support import free_address
from wire import OPTIONS, TIMEOUT_S, RefusedError, create, names_at, ok, pb, serve

PROGRAMS = Path(os.environ["DFS_BIN_DIR"]).resolve()
ZOOKEEPER = Path("/usr/share/java/zookeeper.jar")
POSTGRESQL = Path("/usr/lib/postgresql/15/bin")
# Repairs every second, and a grace period of 2 s after a restart.
SHORT_TIMERS = "repair=1s,session=2s"


def until(what: str, condition: Callable[[], object]) -> None:
    """Wait for a condition. A failed call counts as false."""
    support.until(what, condition, (grpc.RpcError, RefusedError))


class Site:
    """A name server called `names`, and whatever else a test starts."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.cleanup = directory, contextlib.ExitStack()
        self.env = {**os.environ, "DFS_IDENTITIES": str(directory / "identities")}
        # The independent client has no TLS by default. A secured directory ignores this.
        self.env["DFS_NO_AUTHENTICATION"] = "1"
        self.commands: dict[str, list[Any]] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.basic_stores: list[BasicStore] = []
        self.leader = free_address()
        self.names = names_at(self.leader)

    def start(self, name: str, *command: Any) -> None:
        """Start a process; without a command, as it was started before."""
        self.commands[name] = list(command) or self.commands[name]
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(self.commands[name], stdout=log, stderr=log, env=self.env)
        self.processes[name] = process
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)

    def kill(self, name: str) -> None:
        """Kill a process."""
        self.processes[name].kill()
        self.processes[name].wait()
        if name == "names":
            # A channel can notice a closed connection only in its next call, which then fails.
            self.names = names_at(self.leader)
            for store in self.basic_stores:
                store.names = names_at(self.leader)

    def log(self, name: str) -> str:
        """Return all that a process has printed."""
        return (self.directory / f"{name}.log").read_text()

    def run(self, program: str, *arguments: Any) -> bytes:
        """Run a program of dfs, which must succeed, and return its output."""
        command = [PROGRAMS / program, *arguments]
        done = subprocess.run(command, capture_output=True, env=self.env, timeout=TIMEOUT_S)
        assert done.returncode == 0, done.stdout.decode() + done.stderr.decode()
        return done.stdout

    def dfs(self, *arguments: str) -> bytes:
        """Run the `dfs` command."""
        return self.run("dfs", "--server", self.leader, *arguments)

    def upload(self, path: str, data: bytes) -> None:
        """Write a file with the `dfs` command."""
        (self.directory / "upload").write_bytes(data)
        self.dfs("put", str(self.directory / "upload"), path)

    def server(self, name: str, address: str, *flags: str) -> None:
        """Start a `dfs-server`."""
        data = self.directory / name
        self.start(name, PROGRAMS / "dfs-server", "--data", data, "--listen", address, *flags)

    def name_server(self, stores: int, *flags: str, timers: str | None = SHORT_TIMERS) -> None:
        """Start the name server for this number of stores."""
        self.env |= {"DFS_TEST_TIMERS": timers} if timers else {}
        self.server("names", self.leader, "--role=name", f"--num-file-servers={stores}", *flags)

    def store(self, *flags: str) -> str:
        """Start a file store of dfs, and return its address, which is also its name."""
        address = free_address()
        self.server(address, address, "--role=store", *(flags or ["--name-server", self.leader]))
        return address

    def invite(self, *arguments: str) -> bytes:
        """Return an invitation of the name server."""
        printed = self.run("dfs-server", "invite", *arguments, "--data", self.directory / "names")
        return next(word for word in printed.split() if b"dfs-invite:" in word).strip(b"'")

    def joined_store(self, *flags: str) -> str:
        """Like `store`, with authentication enabled."""
        address, code = free_address(), self.invite("store", "--store")
        self.run("dfs-server", "join", code, "--data", self.directory / address)
        self.server(address, address, "--role=store", *flags)
        return address

    def tls(self, address: str) -> Any:
        """Return a channel with the identity that `dfs login` has saved."""
        saved = self.directory / "identities" / self.leader

        def pem(name: str, label: str = "CERTIFICATE") -> bytes:
            text = ssl.DER_cert_to_PEM_cert((saved / name).read_bytes())
            return text.replace("CERTIFICATE", label).encode()

        key = pem("client.key", "PRIVATE KEY")
        credentials = grpc.ssl_channel_credentials(pem("authority.crt"), key, pem("client.crt"))
        name = "dfs" if address == self.leader else "store.dfs"
        options = [*OPTIONS, ("grpc.ssl_target_name_override", name)]
        return grpc.secure_channel(address, credentials, options)

    def basic_store(self) -> BasicStore:
        """Start a third-party store that has not registered."""
        store = BasicStore(self.leader)
        self.basic_stores.append(store)
        self.cleanup.callback(store.stop)
        return store

    def members(self) -> dict[str, Any]:
        """Return the registered stores by address."""
        reply = ok(self.names.Stores(pb.StoresReq(), timeout=TIMEOUT_S))
        return {store.address: store for store in reply.stores}

    def await_members(self, count: int) -> None:
        """Wait until this many stores are registered."""
        until(f"{count} stores are registered", lambda: len(self.members()) == count)

    def allocate(self, path: str) -> Any:
        """Return the reply of `DoCreate`."""
        return ok(self.names.DoCreate(pb.DoCreateReq(path=path), timeout=TIMEOUT_S))

    def put(self, path: str, data: bytes) -> Any:
        """Write a file at the stores, and return the reply of `DoCreate`."""
        place = self.allocate(path)
        create(place.stores, path, place.version, data)
        return place

    def locate(self, path: str) -> Any:
        """Return the reply of `DoRead`."""
        return ok(self.names.DoRead(pb.DoReadReq(path=path), timeout=TIMEOUT_S))

    def files(self) -> list[str]:
        """Return the paths of all files."""
        return list(ok(self.names.List(pb.GlobReq(), timeout=TIMEOUT_S)).names)

    def mount(self) -> Path:
        """Mount the file system, as the process `mount`."""
        path = self.directory / "mount"
        path.mkdir()
        self.cleanup.callback(lambda: subprocess.run(["umount", "--lazy", path]))
        self.start("mount", PROGRAMS / "dfs-fuse", "-f", self.leader, path, f"-ocache={path}.cache")
        until("it is mounted", lambda: f" {path} " in Path("/proc/self/mountinfo").read_text())
        return path

    def zookeeper(self) -> str:
        """Start ZooKeeper, and return its address."""
        address, config = free_address(), self.directory / "zoo.cfg"
        config.write_text(
            f"dataDir={self.directory}/zookeeper\nclientPortAddress=127.0.0.1\n"
            f"clientPort={address.split(':')[1]}\ntickTime=500\nadmin.enableServer=false\n"
        )
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        self.start("zookeeper", "java", "-Xmx256m", "-cp", ZOOKEEPER, main, config)
        return address

    def postgresql(self) -> str:
        """Start PostgreSQL, and return its URL without a database."""
        port, data = free_address().split(":")[1], self.directory / "postgresql"
        self.directory.chmod(0o755)
        data.mkdir()
        shutil.chown(data, "postgres")
        user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        initdb = [*user, f"{POSTGRESQL}/initdb", "--no-sync", "--auth=trust", "-D", str(data)]
        subprocess.run(initdb, check=True, capture_output=True, cwd=data)
        settings = ["-D", data, "-h", "127.0.0.1", "-p", port, "-k", data]
        self.start("postgresql", *user, POSTGRESQL / "postgres", *settings)
        self.cleanup.callback(self.processes["postgresql"].wait)
        self.cleanup.callback(self.processes["postgresql"].send_signal, signal.SIGQUIT)
        until("PostgreSQL has started", lambda: "ready to accept" in self.log("postgresql"))
        return f"postgresql://postgres@127.0.0.1:{port}"


class MockLeader(pb.NameServerServicer):  # type: ignore[misc]
    """A name server that records what a store reports."""

    def __init__(self, site: Site) -> None:
        self.reported: set[str] = set()
        self.heartbeats = self.registrations = 0
        # Handles the next report instead, and returns the reply.
        self.fault: Callable[[Any], Any] | None = None
        self.lock = threading.Lock()
        self.server, self.address = serve(pb.add_NameServerServicer_to_server, self)
        site.cleanup.callback(self.server.stop, 0)

    def HeartBeat(self, request: Any, context: Any) -> Any:
        """See cluster.proto."""
        self.heartbeats += 1
        return pb.HeartBeatRep(registered=self.registrations > 0)

    def RegisterFilesAndTombstones(self, requests: Iterator[Any], context: Any) -> Any:
        """See cluster.proto."""
        self.reported = {copy.name for request in requests for copy in request.copies}
        self.registrations += 1
        return pb.RegisterRep()

    def AddFileOrTombstone(self, request: Any, context: Any) -> Any:
        """See cluster.proto."""
        with self.lock:
            fault, self.fault = self.fault, None
        if fault:
            return fault(context)
        self.reported.add(request.copy.name)
        return pb.AddCopyRep()
