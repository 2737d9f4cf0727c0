"""The program behind `scripts/bench link`. It runs in the same namespaces as `main.py`."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import transfers
from main import enter_namespaces, json_problem, systems_problem
from measure import FAILURES, call_as, print_logs
from network import ROUTER, new_host
from relay import Link
from report import aligned
from systems import BenchError, Dfs, DfsSecure, DfsStores, MooseFs, SeaweedFs, System, dfs_program
from transfers import MIB, PHOTO_BYTES, Content, Job, Progress

SYSTEMS: dict[str, type[System]] = {
    "dfs": Dfs,
    "dfs-secure": DfsSecure,
    "dfs-stores": DfsStores,
    "moosefs": MooseFs,
    "seaweedfs": SeaweedFs,
}
EPILOG = """\
Systems:
  dfs           a single server
  dfs-secure    with authentication and root squashing
  dfs-stores    a name server and two separate file stores, with one replica
  moosefs       needs mfsmaster, mfschunkserver and mfsmount
  seaweedfs     needs weed

Rows:
  write, read, read-mapped   the large file, through a mount; write includes fsync
  read-strict                an eighth of the large file, with mode=strict
  read-scattered             50 random reads of 4 KiB; shows the bytes moved per byte read
  write-photos, read-photos  files of 200 KiB, one after another
  put, get, put-photos, get-photos
                             the same data with the dfs command; --limit does not apply
  stat-beside-write, stat-beside-read
                             median / maximum time of an uncached stat during a large transfer
                             on the same mount; --only stat-beside-transfer selects both

The other figures are shares of the link's limit: the time of a plain TCP stream for the same
bytes, plus one round trip per file for write-photos. All reads start with an empty client cache.
The link is a TCP relay without packet loss, congestion control or handshake delay.

Requires root, and works in ${DFS_TEST_DIR:-/var/tmp}. With DFS_BIN_DIR nothing is built: dfs,
dfs-server and dfs-fuse are taken from there. Keep the machine otherwise idle. Exits with 1 if a
workload fails or any data is wrong, never because of a timing."""


@dataclass(frozen=True)
class Row:
    """A workload on the directory `directory` in the root of the file system."""

    name: str
    # None: the row runs the `dfs` command.
    workload: Callable[[Job], Progress] | None
    # `source` exists from the start. The rows that use another directory write to it.
    directory: str = "source"
    # Whether it continues on the mount of the previous row.
    keeps_mount: bool = False
    is_strict: bool = False

    @property
    def item(self) -> str:
        """The name of the file or directory that the row transfers."""
        return "photos" if self.name.endswith("photos") else "large"


ROWS = (
    Row("write", transfers.write_large, "written"),
    Row("write-photos", transfers.write_photos, "written", keeps_mount=True),
    Row("read", transfers.read_large),
    Row("read-photos", transfers.read_photos, keeps_mount=True),
    Row("read-mapped", transfers.read_mapped),
    Row("read-strict", transfers.read_eighth, is_strict=True),
    Row("read-scattered", transfers.read_scattered),
    Row("put", None, "put"),
    Row("get", None),
    Row("put-photos", None, "put"),
    Row("get-photos", None),
    Row("stat-beside-write", partial(transfers.stat_beside, is_write=True), "beside"),
    Row("stat-beside-read", partial(transfers.stat_beside, is_write=False)),
)
DIRECTORIES = sorted({row.directory for row in ROWS})


@dataclass(frozen=True)
class Sample:
    """The result of one row on one system."""

    seconds: float
    share: float
    link_bytes: int
    progress: Progress


@dataclass(frozen=True)
class Setting:
    """The link and the data, which are the same for all systems."""

    link: Link
    stream_bytes_per_s: float
    limit_s: float
    # By directory. The local directory `local` has a copy of `put`.
    contents: dict[str, Content]
    local: Path


class Run:
    """One pass over the rows on a new file system."""

    def __init__(self, system: System, setting: Setting) -> None:
        self.system, self.setting, self.link = system, setting, setting.link
        self.root, self.is_mounted = system.directory / "a", False

    def start(self) -> None:
        """Start the servers and create the files that the rows read."""
        with self.link.unlimited():
            self.system.start()
            self.system.mount("a")
            self.system.wait_until_writable()
            call_as(self.system.user, self.populate)
            self.system.unmount("a")

    def populate(self) -> None:
        """Create the directories, the data of `source` and the probes."""
        self.setting.contents["source"].store(self.root / "source")
        transfers.create_probes(self.root)
        for name in set(DIRECTORIES) - {"source"}:
            (self.root / name).mkdir()
            # With root squashing, the `dfs` command acts as `nobody`.
            (self.root / name).chmod(0o777)
        transfers.sync_directory(self.root)

    def measure(self, row: Row) -> Sample:
        """Time a row, and check that its data crossed the link in that time."""
        if row.workload and not (row.keeps_mount and self.is_mounted):
            with self.link.unlimited():
                self.system.unmount("a")
            # The new client must never see the unlimited link, because it may adapt to it.
            self.system.mount("a", *(["-o", "mode=strict"] if row.is_strict else []))
            self.is_mounted = True
            self.link.wait_until_quiet()
        before = self.link.bytes_moved()
        user = self.system.user if row.workload else "root"
        seconds, moved, progress = call_as(user, partial(self.timed, row))
        if moved < progress.size:
            raise BenchError(f"only {moved} of {progress.size} bytes crossed the link")
        self.link.wait_until_quiet()
        if row.name.startswith("get"):
            self.verify(row, self.system.directory, progress.size)
        # A faster `stat` was served from a cache.
        uncached = [ms for ms in progress.stat_ms if ms >= 1000 * self.link.rtt_s]
        if progress.stat_ms and not uncached:
            raise BenchError("no stat reached the server")
        progress = dataclasses.replace(progress, stat_ms=uncached)
        limit_s = progress.size / self.setting.stream_bytes_per_s
        limit_s += progress.round_trips * self.link.rtt_s
        return Sample(seconds, limit_s / seconds, self.link.bytes_moved() - before, progress)

    def timed(self, row: Row) -> tuple[float, int, Progress]:
        """Run a row, and return its seconds, the bytes on the link and its progress."""
        content = self.setting.contents[row.directory]
        before, started = self.link.bytes_moved(), time.monotonic()
        job = Job(self.root / row.directory, content, started + self.setting.limit_s)
        progress = row.workload(job) if row.workload else self.copy(row, content)
        return time.monotonic() - started, self.link.bytes_moved() - before, progress

    def copy(self, row: Row, content: Content) -> Progress:
        """Run `dfs put` or `dfs get`."""
        remote = f"/{row.directory}/{row.item}"
        put = ("put", str(self.setting.local / row.item), remote)
        arguments = put if row.directory == "put" else ("get", remote, row.item)
        self.system.run(dfs_program("dfs"), f"--server={ROUTER}", *arguments)
        is_large = row.item == "large"
        return Progress(len(content.large) if is_large else len(content.photos) * PHOTO_BYTES)

    def verify(self, row: Row, directory: Path, size: int) -> None:
        """Check the `size` bytes that a row has written to a directory."""
        job = Job(directory, self.setting.contents[row.directory])
        if row.item == "photos":
            transfers.read_photos(job, size)
        elif (found := (directory / "large").stat().st_size) != size:
            raise BenchError(f"{directory}/large has {found} bytes instead of {size}")
        else:
            transfers.read_large(job, size)

    def measure_all(self, name: str, rows: list[Row]) -> dict[str, Sample | None]:
        """Return the sample of each row, or None if it failed."""
        samples: dict[str, Sample | None] = {row.name: None for row in rows}
        unverified = []
        try:
            self.start()
            for row in rows:
                try:
                    sample = self.measure(row)
                except BenchError as error:
                    print(f"{name}: {row.name} failed: {error}", file=sys.stderr)
                    continue
                if row.directory == "source":
                    samples[row.name] = sample
                else:
                    unverified.append((row, sample))
            with self.link.unlimited():
                self.system.mount("a")
                for row, sample in unverified:
                    directory, size = self.root / row.directory, sample.progress.size
                    call_as(self.system.user, partial(self.verify, row, directory, size))
                    samples[row.name] = sample
        except FAILURES as error:
            print(f"{name}: cannot continue: {error}", file=sys.stderr)
        if None in samples.values():
            print_logs(self.system)
        return samples


Results = dict[str, dict[str, Sample | None]]


def cell(row: str, sample: Sample | None) -> str:
    if sample is None:
        return "failed"
    if times := sample.progress.stat_ms:
        return f"{statistics.median(times):.0f} / {max(times):.0f} ms"
    mark = "" if sample.progress.is_complete else "*"
    if row == "read-scattered":
        return f"{mark}{sample.link_bytes / sample.progress.size:.1f}x"
    return f"{mark}{sample.share:.2f}"


def table(results: Results, rows: list[Row]) -> str:
    lines = [["share of the limit", *results]]
    for name in (row.name for row in rows):
        lines.append([name, *(cell(name, r[name]) if name in r else "" for r in results.values())])
    text = aligned(lines)
    return f"{text}\n* computed from the work done within --limit" if "*" in text else text


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench link",
        usage="%(prog)s [OPTION...] [SYSTEM...]",
        description="Measure how much of a fast link with latency each file system uses",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("systems", nargs="*", metavar="SYSTEM", help="columns of the table, or all [default: dfs]")
    add("--rtt", type=int, default=40, metavar="MS", help="round-trip time [default: 40]")
    add("--rate", type=int, default=110, metavar="MIB_PER_S", help="bandwidth [default: 110]")
    add("--size", type=int, default=256, metavar="MIB", help="large file [default: 256]")
    add("--files", type=int, default=300, metavar="N", help="photos [default: 300]")
    add("--limit", type=int, default=4, metavar="S", help="time limit of a row [default: 4]")
    add("--only", metavar="ROWS", help="comma-separated rows")
    add("--json", type=Path, metavar="FILE", help="write every sample to FILE")
    add("--check", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_intermixed_args()
    args.systems = list(
        SYSTEMS if args.systems == ["all"] else dict.fromkeys(args.systems or ["dfs"])
    )
    names = [row.name for row in ROWS]
    only = ",".join(names) if args.only is None else args.only
    wanted = only.replace("stat-beside-transfer", "stat-beside-write,stat-beside-read").split(",")
    if unknown := [name for name in wanted if name not in names]:
        parser.error(f"unknown row '{unknown[0]}'")
    args.rows = [row for row in ROWS if row.name in wanted]
    if min(args.rtt, args.rate, args.size, args.files, args.limit) < 1:
        parser.error("--rtt, --rate, --size, --files and --limit must be at least 1")
    if problem := systems_problem(args.systems, SYSTEMS) or json_problem(args.json):
        parser.error(problem)
    return args


def run_system(name: str, rows: list[Row], setting: Setting, host: int) -> dict[str, Sample | None]:
    directory, started = setting.local.with_name(name), time.monotonic()
    (directory / "logs").mkdir(parents=True)
    system = SYSTEMS[name](directory, directory / "logs", host)
    if not isinstance(system, Dfs):
        rows = [row for row in rows if row.workload and not row.is_strict]
    try:
        return Run(system, setting).measure_all(name, rows)
    finally:
        system.stop()
        shutil.rmtree(directory, ignore_errors=True)
        print(f"{name}: {time.monotonic() - started:.0f} s", file=sys.stderr)


def main() -> int:
    args = parse_arguments()
    if args.check:
        return 0
    local, size = enter_namespaces("link") / "local", args.size * MIB
    contents = {name: Content.generate(size, args.files) for name in DIRECTORIES}
    contents["put"].store(local)
    link = Link(args.rtt / 1000, args.rate * MIB)
    with contextlib.ExitStack() as stack:
        host = new_host(stack)
        link.connect(stack, host, (port for name in args.systems for port in SYSTEMS[name].ports))
        rtt_ms = 1000 * statistics.median(link.stream_seconds(1) for _ in range(9))
        rate = size / link.stream_seconds(size)
        print(f"round-trip time {rtt_ms:.1f} ms, plain stream {rate / MIB:.1f} MiB/s", flush=True)
        setting = Setting(link, rate, args.limit, contents, local)
        results = {name: run_system(name, args.rows, setting, host) for name in args.systems}
    print(table(results, args.rows))
    if args.json:
        record = {"rtt_ms": rtt_ms, "stream_bytes_per_s": rate, "systems": results}
        args.json.write_text(json.dumps(record, default=dataclasses.asdict, indent=1) + "\n")
    return int(any(None in samples.values() for samples in results.values()))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except FAILURES as error:
        sys.exit(f"bench: {error}")
