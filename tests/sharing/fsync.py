"""The program behind `scripts/bench fsync`. It runs in the same namespaces as `main.py`."""

from __future__ import annotations

import argparse
import contextlib
import os
import socket
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from bucket import S3_PORT, Bucket
from main import enter_namespaces
from measure import FAILURES
from network import ROUTER, connect_router, new_host
from report import aligned
from systems import dfs_program, find_program

# The address that `connect_router` gives this namespace.
NEAR = "10.77.0.100"
STORE_PORTS = (7441, 7442, 7443)
WRITERS = 16
EPILOG = """\
The server and its mount run on one side of the link, and three file stores or SeaweedFS on the
other. Each time is the median for creating and writing a file of 4 KiB.

Requires root, weed and rclone. With DFS_BIN_DIR nothing is built."""


class Deployment(Bucket):
    """A server whose second place for data is behind the link."""

    def start_with(self, place: str, flags: list[str]) -> int:
        """Start the servers and the mount. Return a port on the other side of the link."""
        server = dfs_program("dfs-server")
        if place == "bucket":
            self.start()
        options = ["--bucket=s3://bench/dfs"] if place == "bucket" else ["--role=name"]
        options += ["--data=data", f"--listen={NEAR}:7440", "--metrics-listen=127.0.0.1:9440"]
        self.spawn("server", [server, *options, *flags], self.answers)
        for port in STORE_PORTS if place == "stores" else ():
            options = [f"--data=store-{port}", f"--listen={ROUTER}:{port}", f"--name-server={NEAR}"]
            self.serve(f"store-{port}", port, server, "--role=store", *options)
        if place == "stores":
            self.wait_until("the stores", lambda: self.metric("dfs_stores") == len(STORE_PORTS))
        self.mount("a")
        self.wait_until_writable()
        return S3_PORT if place == "bucket" else STORE_PORTS[0]

    def answers(self) -> bool:
        """Return whether the server accepts connections."""
        with contextlib.suppress(OSError), socket.create_connection((NEAR, 7440)):
            return True
        return False

    def mount_command(self, point: Path, cache: str) -> list[str | Path]:
        """Return the command of `dfs-fuse`."""
        return [dfs_program("dfs-fuse"), "-f", NEAR, point, "-o", f"cache={cache}"]


def round_trip_ms(port: int) -> float:
    began = time.monotonic()
    with socket.create_connection((ROUTER, port)):
        return 1000 * (time.monotonic() - began)


def write_files(directory: Path, count: int, syncs: bool) -> list[float]:
    """Return the milliseconds that each file has taken."""
    directory.mkdir()
    samples = []
    for number in range(count):
        began = time.monotonic()
        with (directory / str(number)).open("wb", buffering=0) as file:
            file.write(bytes([number % 256]) * 4096)
            if syncs:
                os.fsync(file.fileno())
        samples.append(1000 * (time.monotonic() - began))
    return samples


def measure(system: Deployment, port: int, count: int) -> list[str]:
    medians = [statistics.median(round_trip_ms(port) for _ in range(9))]
    for column, (writers, syncs) in enumerate([(1, False), (1, True), (WRITERS, True)]):
        directories = [system.directory / f"a/{column}-{writer}" for writer in range(writers)]
        with ThreadPoolExecutor(writers) as pool:
            samples = pool.map(partial(write_files, count=count, syncs=syncs), directories)
        medians.append(statistics.median(sample for each in samples for sample in each))
    return [f"{median:.1f}" for median in medians]


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/bench fsync",
        description="Time fsync and close with and without the wait for a second disk",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rtt", type=int, default=20, help="in ms [default: 20]")
    parser.add_argument("--files", type=int, default=100, help="per writer [default: 100]")
    parser.add_argument("--check", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if missing := [name for name in ("weed", "rclone") if not find_program(name)]:
        parser.error(f"missing programs: {', '.join(missing)}")
    if args.files <= 0 or args.rtt < 0:
        parser.error("a number is too small")
    if args.check:
        return 0
    work = enter_namespaces("fsync")
    rows = [["ms", "round trip", "close", "fsync", f"fsync, {WRITERS} writers"]]
    with contextlib.ExitStack() as stack:
        host = new_host(stack)
        connect_router(stack, work, host, args.rtt // 2)
        for place in "stores", "bucket":
            for flags in ["--allow-asynchronous-copy"], []:
                directory = work / f"{place}-{len(flags)}"
                directory.mkdir()
                system = Deployment(directory, directory, host)
                try:
                    figures = measure(system, system.start_with(place, flags), args.files)
                finally:
                    system.stop()
                rows.append([" ".join([place, *flags]), *figures])
    print(aligned(rows))
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except FAILURES as error:
        sys.exit(f"bench: {error}")
