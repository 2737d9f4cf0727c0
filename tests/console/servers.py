"""The processes of one test, on loopback ports and in a directory of their own."""

import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import urllib.request
from pathlib import Path
from typing import Any
from urllib.parse import quote

from support import TIMEOUT_S, free_address, until

PROGRAMS = Path(os.environ["DFS_BIN_DIR"]).resolve()
REPOSITORY = Path(__file__).parents[2]


def await_listener(address: str) -> None:
    """Wait until an address accepts connections."""
    host, port = address.split(":")

    def connect() -> bool:
        with socket.create_connection((host, int(port))):
            return True

    until(f"{address} accepts connections", connect)


def write_tree(root: Path, files: dict[str, bytes]) -> Path:
    """Create local files with their directories, and return the root."""
    for name, data in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)
    return root


def token_of(link: str) -> str:
    """Return the token in a console link."""
    return link.split("?token=")[1]


class Site:
    """A server with an HTTP listener, and whatever else a test starts."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.data = directory, directory / "data"
        self.cleanup = contextlib.ExitStack()
        self.env = {**os.environ, "DFS_IDENTITIES": str(directory / "identities")}
        self.address = free_address()
        self.http_address = free_address()
        self.url = f"http://{self.http_address}/"
        #: The administrator's link and its token. Without authentication, the link is the URL.
        self.link, self.token = self.url, ""

    def spawn(self, *command: str | Path) -> subprocess.Popen[bytes]:
        """Start a process that ends with the test. pytest shows its output after a failure."""
        process = subprocess.Popen(command, env=self.env)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def run(self, program: str, *arguments: str | Path) -> str:
        """Run a program of dfs, which must succeed, and return its output."""
        command = [PROGRAMS / program, *arguments]
        return subprocess.check_output(command, env=self.env, timeout=TIMEOUT_S, text=True)

    def dfs(self, *arguments: str | Path) -> str:
        """Run the `dfs` command."""
        return self.run("dfs", "--server", self.address, *arguments)

    def start(self, *flags: str, secured: bool = True) -> None:
        """Start the server, and create the administrator's link as the manual does."""
        self.server = self.spawn(
            PROGRAMS / "dfs-server",
            f"--data={self.data}",
            f"--listen={self.address}",
            f"--http-listen={self.http_address}",
            "--durability=relaxed",
            *([] if secured else ["--no-authentication"]),
            *flags,
        )
        # This port opens after that of the console.
        await_listener(self.address)
        if secured:
            self.link = self.new_link("console", "--admin")
            self.token = token_of(self.link)
        until("the server replies", lambda: self.request("GET", "status"))

    def start_open(self, *flags: str) -> None:
        """Start a server without authentication, which stores and mounts join uninvited."""
        self.start("--http-user=root", *flags, secured=False)

    def start_with(self, files: dict[str, bytes], *flags: str, **options: Any) -> None:
        """Start a server that has these files."""
        tree = write_tree(self.directory / "import", files)
        self.start(f"--import={tree}", *flags, **options)

    def start_store(self) -> tuple[str, subprocess.Popen[bytes]]:
        """Start a file store, and return its address and process."""
        address = free_address()
        flags = ["--role=store", f"--listen={address}", f"--name-server={self.address}"]
        flags.append("--no-authentication")
        return address, self.spawn(PROGRAMS / "dfs-server", f"--data={self.data}-{address}", *flags)

    def mount(self) -> Path:
        """Mount the file system until the test ends, and return the mount point."""
        point = self.directory / "mount"
        point.mkdir()
        cache = f"cache={self.directory}/cache"
        # Callbacks run in reverse order, so the client is dead by then and nothing can block.
        self.cleanup.callback(subprocess.call, ["umount", "--lazy", str(point)], timeout=TIMEOUT_S)
        self.spawn(PROGRAMS / "dfs-fuse", f"{self.address}:/", point, "-f", "-o", cache)
        until("the file system is mounted", point.is_mount)
        return point

    def start_nginx(self, port: int) -> None:
        """Start nginx with the manual's configuration. Only addresses and file names change."""
        manual = (REPOSITORY / "docs/guide/console.md").read_text()
        [server] = re.findall(r"```nginx\n(.*?)```", manual, re.DOTALL)
        for documented, actual in {
            "listen 443": f"listen 127.0.0.1:{port}",
            "files.example.org": "localhost",
            "/etc/ssl/dfs": str(self.directory),
            "127.0.0.1:7480": self.http_address,
        }.items():
            assert documented in server
            server = server.replace(documented, actual)
        kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        temporary = "".join(f"{kind}_temp_path {self.directory}/{kind};" for kind in kinds)
        config = self.directory / "nginx.conf"
        config.write_text(
            f"daemon off; master_process off; pid {self.directory}/nginx.pid; events {{}}"
            f"http {{ access_log off; {temporary} {server} }}"
        )
        certificate = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost"
        openssl = ["openssl", *certificate.split(), "-keyout", "key.pem", "-out", "cert.pem"]
        subprocess.run(openssl, cwd=self.directory, check=True, capture_output=True)
        self.spawn(shutil.which("nginx") or "/usr/sbin/nginx", "-e", "stderr", "-c", config)
        await_listener(f"127.0.0.1:{port}")

    def new_link(self, *arguments: str) -> str:
        """Return the link that `dfs-server token` prints."""
        return self.run("dfs-server", "token", *arguments, "--data", self.data).strip()

    def request(self, method: str, route: str, body: bytes | None = None, link: str = "") -> bytes:
        """Send a request to the API with the token of a link, by default the administrator's."""
        token = token_of(link) if link else self.token
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        request = urllib.request.Request(f"{self.url}v1/{route}", body, headers, method=method)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(request, timeout=TIMEOUT_S) as response:
            return bytes(response.read())

    def json(self, route: str) -> Any:
        """Read a document of the API."""
        return json.loads(self.request("GET", route))

    def read(self, path: str) -> bytes:
        """Read a file."""
        return self.request("GET", f"files/{quote(path)}")

    def write(self, path: str | bytes, data: bytes = b"") -> None:
        """Write a file."""
        self.request("PUT", f"files/{quote(path)}", data)
