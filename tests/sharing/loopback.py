"""The program behind `scripts/bench loopback`. It runs in the same namespaces as `main.py`."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import random
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from main import enter_namespaces, json_problem, systems_problem
from measure import FAILURES, call_as, print_logs
from network import ROUTER, shell
from report import aligned
from systems import SYSTEMS, BenchError, System
from transfers import MIB, PAGE_BYTES, Content, Job, sync_directory, verify, write_large

LOCAL = "local"
RANDOM_READS = 2000
UNITS = {
    "create": "files/s",
    "rmdir": "directories/s",
    "cp-r": "files/s",
    "rm-rf": "files/s",
    "disk-read": "MiB/s",
    "disk-read-random": "reads/s",
}
EPILOG = """\
The systems are those of scripts/bench shared. A local directory is always the first column, and
the factors are the speed of the first system as a multiple of each column.

"create" writes files of 4 KiB. "cp-r" copies them, and "rm-rf" removes both trees. Each of these
times includes an fsync of the directory. "disk-read" and "disk-read-random" (4 KiB) read a file
again after its eviction from the page cache. dfs then reads its cache disk without passthrough,
and a system without a disk cache reads from its server.

Requires root, and works in ${DFS_TEST_DIR:-/var/tmp}. With DFS_BIN_DIR nothing is built."""
Rates = dict[str, float]


@contextlib.contextmanager
def timed(rates: Rates, row: str, amount: int) -> Iterator[None]:
    started = time.monotonic()
    yield
    rates[row] = amount / (time.monotonic() - started)


def small_files(root: Path, files: int) -> Rates:
    rates: Rates = {}
    tree, copy, empty = root / "tree", root / "copy", root / "empty"
    contents = {f"{n % 50}/{n}": os.urandom(PAGE_BYTES) for n in range(files)}
    directories = [empty / str(n) for n in range(max(1, files // 5))]
    for directory in (*{(tree / name).parent for name in contents}, *directories):
        directory.mkdir(parents=True)
    sync_directory(root)
    with timed(rates, "create", files):
        for name, data in contents.items():
            fd = os.open(f"{tree}/{name}", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
            os.write(fd, data)
            os.close(fd)
        sync_directory(tree)
    with timed(rates, "rmdir", len(directories)):
        for directory in directories:
            directory.rmdir()
        sync_directory(empty)
    with timed(rates, "cp-r", files):
        subprocess.run(["cp", "-r", tree, copy], check=True)
        sync_directory(copy)
    for name, data in contents.items():
        verify(copy / name, (copy / name).read_bytes(), data)
    with timed(rates, "rm-rf", 2 * files):
        subprocess.run(["rm", "-rf", tree, copy], check=True)
        sync_directory(root)
    if tree.exists() or copy.exists() or os.listdir(empty):
        raise BenchError(f"removed entries still exist in {root}")
    return rates


def evict(paths: list[Path]) -> None:
    """Drop files from the page cache, without affecting the rest of the machine."""
    for path in paths:
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            os.fdatasync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def read_rate(path: Path, data: bytes, offsets: list[int], size: int) -> float:
    """Return the reads per second, without the time that verification takes."""
    seconds = 0.0
    with path.open("rb", buffering=0) as file:
        for offset in offsets:
            started = time.monotonic()
            found = os.pread(file.fileno(), size, offset)
            seconds += time.monotonic() - started
            verify(path, found, data[offset : offset + size], offset)
    return len(offsets) / seconds


def workloads(root: Path, user: str, files: int, data: bytes) -> Rates:
    rates, path = call_as(user, partial(small_files, root, files)), root / "large"
    call_as(user, partial(write_large, Job(root, Content(data, {}))))
    pages = range(0, len(data), PAGE_BYTES)
    scattered = random.Random(0).sample(pages, min(RANDOM_READS, len(pages) // 32))
    reads: dict[str, Callable[[], float]] = {
        "disk-read": partial(read_rate, path, data, list(range(0, len(data), MIB)), MIB),
        "disk-read-random": partial(read_rate, path, data, scattered, PAGE_BYTES),
    }
    # The first read fills the client's cache.
    call_as(user, reads["disk-read"])
    for row, read in reads.items():
        call_as(user, partial(evict, [path]))
        evict([cached for cached in root.parent.glob("cache-*/**/*") if cached.is_file()])
        rates[row] = call_as(user, read)
    return rates


def run_system(name: str, directory: Path, files: int, data: bytes) -> Rates:
    for child in ("a", "logs"):
        (directory / child).mkdir(parents=True)
    system = SYSTEMS.get(name, System)(directory, directory / "logs", os.getpid())
    try:
        if name != LOCAL:
            system.start()
            system.mount("a")
            system.wait_until_writable()
        return workloads(directory / "a", system.user, files, data)
    except FAILURES:
        print_logs(system)
        raise
    finally:
        system.stop()
        shutil.rmtree(directory, ignore_errors=True)


def table(results: dict[str, list[Rates]], first: str) -> str:
    lines = [["", *results]]
    for row, unit in UNITS.items():
        rates = {name: statistics.median(r[row] for r in runs) for name, runs in results.items()}
        cells = (f"{rate:.0f} ({rates[first] / rate:.2f}x)" for rate in rates.values())
        lines.append([f"{row}, {unit}", *cells])
    return aligned(lines)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/bench loopback",
        usage="%(prog)s [OPTION...] [SYSTEM...]",
        description="Compare file systems and the local disk without network latency",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("systems", nargs="*", metavar="SYSTEM", help="columns of the table [default: dfs moosefs]")
    add("--runs", type=int, default=1, metavar="N", help="runs for each median [default: 1]")
    add("--files", type=int, default=5000, metavar="N", help="small files [default: 5000]")
    add("--size", type=int, default=256, metavar="MIB", help="large file [default: 256]")
    add("--json", type=Path, metavar="FILE", help="write every sample to FILE")
    add("--check", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_intermixed_args()
    systems = args.systems or ["dfs", "moosefs"]
    if min(args.runs, args.files, args.size) < 1:
        parser.error("--runs, --files and --size must be at least 1")
    if problem := systems_problem(systems, SYSTEMS) or json_problem(args.json):
        parser.error(problem)
    if args.check:
        return
    work, data = enter_namespaces("loopback"), os.urandom(args.size * MIB)
    # A MooseFS chunk server refuses addresses in 127.0.0.0/8.
    shell(f"ip link set lo up; ip address add {ROUTER} dev lo")
    results: dict[str, list[Rates]] = {name: [] for name in (LOCAL, *systems)}
    for number in range(args.runs):
        for name, runs in results.items():
            runs.append(run_system(name, work / f"{name}-{number}", args.files, data))
    print(table(results, systems[0]))
    if args.json:
        args.json.write_text(json.dumps(results, indent=1) + "\n")


if __name__ == "__main__":
    try:
        main()
    except FAILURES as error:
        sys.exit(f"bench: {error}")
