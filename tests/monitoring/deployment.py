"""The processes of one test, on loopback ports and in a directory of their own."""

import contextlib
import os
import shutil
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from support import TIMEOUT_S, free_address, until

PROGRAMS = Path(os.environ["DFS_BIN_DIR"]).resolve()
POSTGRESQL = Path("/usr/lib/postgresql/15/bin")
# The default timeout of a Prometheus scrape.
SCRAPE_TIMEOUT_S = 10
# A file store counts as absent after 6 s, and a mount as disconnected after at most 5 s.
SHORT_TIMERS = "repair=1s,session=5s"
# Ignores the proxy settings of the environment.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Deployment:
    """A name server called `names`, and whatever else a test starts."""

    def __init__(self, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.directory, self.cleanup = directory, cleanup
        identities = str(directory / "identities")
        self.env = {**os.environ, "DFS_IDENTITIES": identities, "DFS_TEST_TIMERS": SHORT_TIMERS}
        # File stores join uninvited. A server that is started with `--secure` ignores this.
        self.env["DFS_NO_AUTHENTICATION"] = "1"
        self.commands: dict[str, list[str | Path]] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.addresses = {"names": free_address()}
        self.endpoints: dict[str, str] = {}

    def start(self, name: str, *command: str | Path) -> None:
        """Start a process; without a command, as it was started before."""
        self.commands[name] = list(command) or self.commands[name]
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                self.commands[name], stdout=subprocess.DEVNULL, stderr=log, env=self.env
            )
        self.processes[name] = process
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)

    def kill(self, name: str) -> None:
        """Kill a process."""
        self.processes[name].kill()
        self.processes[name].wait()

    def log(self, name: str) -> str:
        """Return all that a process has written to stderr."""
        return (self.directory / f"{name}.log").read_text()

    def run(self, program: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Run a program of dfs."""
        command = [PROGRAMS / program, *arguments]
        return subprocess.run(
            command, capture_output=True, text=True, env=self.env, timeout=TIMEOUT_S
        )

    def try_dfs(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Run the `dfs` command."""
        return self.run("dfs", "--server", self.addresses["names"], *arguments)

    def dfs(self, *arguments: str | Path) -> None:
        """Run the `dfs` command, which must succeed."""
        done = self.try_dfs(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr

    def upload(self, path: str, size: int) -> None:
        """Write a file of random bytes with the `dfs` command."""
        (self.directory / "upload").write_bytes(os.urandom(size))
        self.dfs("put", self.directory / "upload", path)

    def server(self, name: str, *flags: str) -> None:
        """Start a `dfs-server` with JSON logs, and wait until it serves metrics."""
        address = self.addresses.setdefault(name, free_address())
        self.endpoints[name] = free_address()
        listen = ["--listen", address, "--metrics-listen", self.endpoints[name]]
        data = ["--data", str(self.directory / name)]
        self.start(name, PROGRAMS / "dfs-server", *data, *listen, "--log-format=json", *flags)
        until(f"{name} serves metrics", lambda: self.scrape(name))

    def await_leader(self) -> None:
        """Wait until the name server answers clients."""
        until("the name server answers", lambda: self.try_dfs("ls", "/").returncode == 0)

    def mount(self, options: str = "") -> Path:
        """Start a mount called `mount` with JSON logs."""
        path, self.endpoints["mount"] = self.directory / "mount", free_address()
        path.mkdir()
        cache = f"cache={self.directory / 'cache'},cache_size=256m"
        options = f"{cache},log_format=json,metrics_listen={self.endpoints['mount']},{options}"
        self.cleanup.callback(lambda: subprocess.run(["umount", "-ilc", path], timeout=TIMEOUT_S))
        source = self.addresses["names"]
        self.start("mount", PROGRAMS / "dfs-fuse", "-f", source, path, "-o", options)
        until("the mount serves metrics", lambda: self.scrape("mount"))
        return path

    def postgresql(self, address: str) -> None:
        """Create a database cluster and start it as `postgresql`."""
        data = self.directory / "postgresql"
        data.mkdir()
        shutil.chown(data, "nobody")
        user = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
        settings = [f"--pgdata={data}", "--no-sync", "--auth=trust", "--username=dfs"]
        command = [*user, str(POSTGRESQL / "initdb"), *settings]
        subprocess.run(command, check=True, cwd=data, timeout=TIMEOUT_S)
        host, port = address.split(":")
        listen = ["-h", host, "-p", port, "-k", ""]
        self.start("postgresql", *user, POSTGRESQL / "postgres", "-D", data, *listen)

    def scrape(self, name: str) -> str:
        """Return the metrics of a process."""
        url = f"http://{self.endpoints[name]}/metrics"
        with HTTP.open(url, timeout=SCRAPE_TIMEOUT_S) as reply:
            assert reply.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
            return str(reply.read().decode())

    def samples(self, name: str) -> dict[str, float]:
        """Return the samples of a process, by name with labels."""
        lines = (line for line in self.scrape(name).splitlines() if not line.startswith("#"))
        return {key: float(value) for key, value in (line.rsplit(" ", 1) for line in lines)}

    def lint(self, name: str) -> None:
        """Require that promtool has no findings in the metrics of a process."""
        command, text = ["promtool", "check", "metrics"], self.scrape(name)
        done = subprocess.run(
            command, input=text, capture_output=True, text=True, timeout=TIMEOUT_S
        )
        assert (done.returncode, done.stdout + done.stderr) == (0, ""), name


@contextlib.contextmanager
def new_deployment() -> Iterator[Deployment]:
    """Provide a deployment, and print its logs afterwards. pytest shows them for a failed test."""
    with tempfile.TemporaryDirectory() as directory:
        # PostgreSQL runs as another user.
        os.chmod(directory, 0o755)
        with contextlib.ExitStack() as cleanup:
            deployment = Deployment(Path(directory), cleanup)
            yield deployment
        for name in deployment.commands:
            print(f"== {name}\n{deployment.log(name)[-3000:]}")
