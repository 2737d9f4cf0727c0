"""The program behind `scripts/bench bucket`. It runs in the same namespaces as `main.py`."""

from __future__ import annotations

import argparse
import contextlib
import filecmp
import os
import re
import shutil
import statistics
import sys
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

from main import enter_namespaces
from measure import FAILURES
from network import ROUTER, new_host
from relay import Link
from report import aligned
from systems import BenchError, System, dfs_program, find_program

MIB = 1 << 20
S3_PORT = 8333
SMALL_FILES = 10_000
EPILOG = """\
A dfs server with an encrypted bucket, its mount and rclone run on one side of the link, and
SeaweedFS on the other. The server's cache has a tenth of the file's size. Times are medians; a
write includes fsync, and a read starts with empty caches.

Requires root, weed and rclone. With DFS_BIN_DIR nothing is built. Exits with 1 if any data is
wrong, never because of a timing."""


class Bucket(System):
    """SeaweedFS as the S3 server, and a dfs server that uses it."""

    def start(self) -> None:
        """Start the S3 server, and create the bucket."""
        endpoint = f"http://{ROUTER}:{S3_PORT}"
        self.environment |= {
            "AWS_ACCESS_KEY_ID": "bench",
            "AWS_SECRET_ACCESS_KEY": "bench-secret",
            "AWS_ENDPOINT_URL": endpoint,
            "RCLONE_CONFIG_S3_TYPE": "s3",
            "RCLONE_CONFIG_S3_PROVIDER": "SeaweedFS",
            "RCLONE_CONFIG_S3_ACCESS_KEY_ID": "bench",
            "RCLONE_CONFIG_S3_SECRET_ACCESS_KEY": "bench-secret",
            "RCLONE_CONFIG_S3_ENDPOINT": endpoint,
        }
        volumes = ("-master.volumeSizeLimitMB=1024", "-volume.max=100", "-master.peers=none")
        self.serve("weed", S3_PORT, "weed", "server", "-s3", "-dir=.", f"-ip={ROUTER}", *volumes)
        (self.directory / "key").write_text(os.urandom(32).hex())
        self.run("rclone", "copy", "--retries=20", "--retries-sleep=1s", "key", "s3:bench/rclone")

    def restart_server(self, cache_bytes: int) -> None:
        """Start the dfs server with an empty cache, and mount it."""
        self.unmount("a")
        if server := self.processes.pop("server", None):
            server.terminate()
            server.wait()
        for leaves in (self.directory / "data/objects").glob("??"):
            shutil.rmtree(leaves)
        bucket = ("--bucket=s3://bench/dfs", "--key-file=key", f"--cache-size={cache_bytes}")
        options = ("--data=data", "--metrics-listen=127.0.0.1:9440", *bucket)
        self.spawn("server", [dfs_program("dfs-server"), *options], self.is_current)
        self.mount("a")

    def mount_command(self, point: Path, cache: str) -> list[str | Path]:
        """Return the command of `dfs-fuse`."""
        return [dfs_program("dfs-fuse"), "-f", "127.0.0.1", point, "-o", f"cache={cache}"]

    def metric(self, name: str) -> int:
        """Return the sum of a metric's series."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open("http://127.0.0.1:9440/metrics", timeout=60) as reply:
            text = reply.read().decode()
        return sum(map(int, re.findall(rf"(?m)^{name}(?:\{{.*\}})? (\d+)$", text)))

    def is_current(self) -> bool:
        """Return whether the server is up and the bucket has all its metadata."""
        with contextlib.suppress(OSError):
            return self.metric("dfs_bucket_metadata_age_seconds") == 0
        return False

    def seconds(self, *command: str) -> float:
        """Time a command, after the page cache has been written back."""
        os.sync()
        began = time.monotonic()
        self.run(*command)
        return time.monotonic() - began

    def requests(self, work: Callable[[], object]) -> int:
        """Count the requests until the bucket has everything that `work` has changed."""
        self.wait_until("the metadata to be copied", self.is_current)
        before = self.metric("dfs_bucket_requests_total")
        work()
        self.wait_until("the metadata to be copied", self.is_current)
        return self.metric("dfs_bucket_requests_total") - before

    def peak_mib(self) -> int:
        """Return the most memory that the server has had."""
        status = Path(f"/proc/{self.processes['server'].pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) // 1024


def transfer(system: Bucket, size: int, number: int) -> tuple[float, float, float, float, int]:
    """Return the seconds of both writes and both reads, and the server's memory."""
    name, cache_bytes = f"large{number}", max(size // 10, 16 * MIB)
    system.restart_server(cache_bytes)
    write = system.seconds("dd", "if=large", f"of=a/{name}", "bs=1M", "conv=fsync")
    peak_mib = system.peak_mib()
    upload = system.seconds("rclone", "copy", "large", f"s3:bench/rclone/{name}")
    system.restart_server(cache_bytes)
    read = system.seconds("dd", f"if=a/{name}", "of=read", "bs=1M")
    download = system.seconds("rclone", "copy", f"s3:bench/rclone/{name}", "downloaded")
    for copy in system.directory / "read", system.directory / "downloaded/large":
        if not filecmp.cmp(system.directory / "large", copy, shallow=False):
            raise BenchError(f"{copy.name} has wrong data")
        copy.unlink()
    return write, upload, read, download, max(peak_mib, system.peak_mib())


def measure(system: Bucket, args: argparse.Namespace) -> None:
    system.run("dd", "if=/dev/urandom", "of=large", "bs=1M", f"count={args.size}")
    samples = [transfer(system, args.size * MIB, number) for number in range(args.runs)]
    write, upload, read, download, peak_mib = map(statistics.median, zip(*samples, strict=True))
    rows = [["", "dfs MiB/s", "rclone MiB/s", "ratio"]]
    for name, ours, theirs in ("write", write, upload), ("cold read", read, download):
        rates = [f"{args.size / seconds:.0f}" for seconds in (ours, theirs)]
        rows.append([name, *rates, f"{theirs / ours:.2f}"])
    print(aligned(rows), f"peak memory of the server: {peak_mib:.0f} MiB", sep="\n", flush=True)
    for number in range(SMALL_FILES):
        path = system.directory / f"small/{number // 100}/{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(number * 7919 % 16384))
    system.run("tar", "-cf", "small.tar", "small")
    unpack = "tar -C a -xf small.tar && sync a/small/*"
    count = system.requests(lambda: system.run("sh", "-c", unpack))
    print(f"requests for {SMALL_FILES} files of up to 16 KiB: {count}", flush=True)
    if args.idle:
        count = system.requests(lambda: time.sleep(60 * args.idle))
        print(f"requests in {args.idle} idle minutes: {count}")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/bench bucket",
        description="Compare a server with a bucket to rclone, and count its requests",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rtt", type=float, default=20, help="in ms [default: 20]")
    parser.add_argument("--rate", type=float, default=112, help="in MiB/s [default: 112]")
    parser.add_argument("--size", type=int, default=640, help="of the file, in MiB [default: 640]")
    parser.add_argument("--runs", type=int, default=3, help="[default: 3]")
    parser.add_argument("--idle", type=int, default=0, help="minutes to stay idle [default: 0]")
    parser.add_argument("--check", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if missing := [name for name in ("weed", "rclone") if not find_program(name)]:
        parser.error(f"missing programs: {', '.join(missing)}")
    if min(args.rate, args.size, args.runs) <= 0 or min(args.rtt, args.idle) < 0:
        parser.error("a number is too small")
    if args.check:
        return 0
    directory = enter_namespaces("bucket") / "bucket"
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        host = new_host(stack)
        Link(args.rtt / 1000, args.rate * MIB).connect(stack, host, [S3_PORT])
        system = Bucket(directory, directory, host)
        stack.callback(system.stop)
        system.start()
        measure(system, args)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except FAILURES as error:
        sys.exit(f"bench: {error}")
