"""The program behind `scripts/bench sync`. It runs in the same namespaces as `main.py`."""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import re
import shutil
import signal
import statistics
import sys
import time
from pathlib import Path

from main import round_trip_ms, terminate
from network import ROUTER, connect_router, new_host
from systems import BenchError, Command, Dfs, System, dfs_program, find_program

FILES_PER_DIRECTORY = 100
FILE_BYTES = 1000
# The shortest delay that Syncthing 1.19 allows after a change is one second.
SYNCTHING_CONFIG = """\
<configuration version="36">
  <folder id="bench" path="{path}" fsWatcherEnabled="true" fsWatcherDelayS="1">
    <device id="{own}"/><device id="{other}"/>
  </folder>
  <device id="{own}"/>
  <device id="{other}"><address>tcp://{ROUTER}:22000</address></device>
  <gui enabled="false"/>
  <options>
    <listenAddress>tcp://0.0.0.0:22000</listenAddress>
    <globalAnnounceEnabled>false</globalAnnounceEnabled>
    <localAnnounceEnabled>false</localAnnounceEnabled>
    <relaysEnabled>false</relaysEnabled>
    <natEnabled>false</natEnabled>
    <urAccepted>-1</urAccepted>
    <autoUpgradeIntervalH>0</autoUpgradeIntervalH>
    <crashReportingEnabled>false</crashReportingEnabled>
    <setLowPriority>false</setLowPriority>
  </options>
</configuration>
"""


class DfsSync(Dfs):
    """Two daemons on this side of the link, and their server on the other."""

    def start(self) -> None:
        """Start the server and the daemons."""
        self.start_server()
        for side in "ab":
            command: Command = [dfs_program("dfs"), "sync", side, "--server", ROUTER]
            self.spawn(side, command, (self.directory / side / ".dfs-sync").exists)


class Syncthing(System):
    """One device on each side of the link."""

    def start(self) -> None:
        """Configure and start both devices."""
        ids = {side: self.device_id(side) for side in "ab"}
        for side, other in ("ba", "ab"):
            home = self.directory / f"home-{side}"
            values = {"path": self.directory / side, "own": ids[side], "other": ids[other]}
            (home / "config.xml").write_text(SYNCTHING_CONFIG.format(ROUTER=ROUTER, **values))
            command: Command = ["syncthing", "serve", "--no-browser", f"--home={home}"]
            if side == "b":
                self.serve(side, 22000, *command)
            else:
                self.spawn(side, command, (self.directory / side / ".stfolder").exists)

    def device_id(self, side: str) -> str:
        """Create the keys of a device."""
        home = f"--home=home-{side}"
        self.run("syncthing", "generate", "--no-default-folder", home)
        return self.run("syncthing", "serve", "--device-id", home)


SYSTEMS: dict[str, type[System]] = {"dfs": DfsSync, "syncthing": Syncthing}


def small_files(system: System, count: int) -> float:
    """Return the seconds from moving a tree into one directory until the other has all of it."""
    staged, target = system.directory / "staged", system.directory / "b/tree"
    files = {f"d{n // FILES_PER_DIRECTORY}/f{n}": os.urandom(FILE_BYTES) for n in range(count)}
    for name, data in files.items():
        (staged / name).parent.mkdir(parents=True, exist_ok=True)
        (staged / name).write_bytes(data)
    os.sync()
    missing, started = list(files), time.monotonic()

    def has_all() -> bool:
        while missing and (target / missing[-1]).exists():
            missing.pop()
        return not missing

    staged.rename(system.directory / "a/tree")
    system.wait_until("the files to arrive", has_all)
    seconds = time.monotonic() - started
    if any((target / name).read_bytes() != data for name, data in files.items()):
        raise BenchError("a file arrived with wrong data")
    return seconds


def link_bytes() -> list[int]:
    """Return the bytes that this side of the link has sent and received, with packet headers."""
    counters = re.findall(r"(?m)^ *near:(.*)$", Path("/proc/net/dev").read_text())[0].split()
    return [int(counters[8]), int(counters[0])]


def large_file(system: System, size: int) -> None:
    """Print the traffic that changes of one large file cause."""
    source, target = system.directory / "a/large", system.directory / "b/large"

    def measure(what: str) -> None:
        before, started, wanted = link_bytes(), time.monotonic(), source.stat().st_mtime_ns
        system.wait_until(what, lambda: target.exists() and target.stat().st_mtime_ns == wanted)
        up, down = (
            (after - first) / 1e6 for after, first in zip(link_bytes(), before, strict=True)
        )
        print(f"{what}: {up:.2f} MB up, {down:.2f} MB down, {time.monotonic() - started:.1f} s")
        system.run("cmp", source, target)

    with (system.directory / "large").open("wb", buffering=0) as file:
        for _ in range(size):
            file.write(random.randbytes(1_000_000))
        (system.directory / "large").rename(source)
        measure(f"new file of {size} MB")
        os.pwrite(file.fileno(), b"changed", size * 500_000)
        measure("change in place")
        file.write(b"appended")
        measure("append")
    source.touch()
    measure("touch")


def run(name: str, args: argparse.Namespace, host: int, with_large_file: bool) -> float:
    """Measure one system in a new directory."""
    directory = Path(os.environ["TMPDIR"]).resolve() / name
    for side in "ab":
        (directory / side).mkdir(parents=True)
    system = SYSTEMS[name](directory, directory, host)
    try:
        system.start()
        (directory / "a/probe").write_text("connected")
        system.wait_until("the first file", (directory / "b/probe").exists)
        seconds = small_files(system, args.files)
        print(f"{name}: {args.files} files in {seconds:.1f} s", flush=True)
        if with_large_file:
            large_file(system, args.large)
        return seconds
    finally:
        system.stop()
        shutil.rmtree(directory, ignore_errors=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/bench sync",
        description="Time dfs sync, and Syncthing if it is installed, over a link with latency",
    )
    add = parser.add_argument
    add("--rtt", type=int, default=3, metavar="MS", help="round-trip time [default: 3]")
    add("--runs", type=int, default=1, metavar="N", help="runs for each median [default: 1]")
    add("--files", type=int, default=10_000, metavar="N", help="small files [default: 10000]")
    add("--large", type=int, default=1000, metavar="MB", help="large file; 0: none [default: 1000]")
    add("--check", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if min(args.rtt, args.large) < 0 or min(args.runs, args.files) < 1:
        parser.error("--runs and --files must be at least 1, and no value may be negative")
    if args.check:
        return
    if os.getpid() != 1:
        sys.exit("this program changes its network namespace; run it with scripts/bench sync")
    signal.signal(signal.SIGTERM, terminate)
    times: dict[str, list[float]] = {n: [] for n in SYSTEMS if n == "dfs" or find_program(n)}
    with contextlib.ExitStack() as stack:
        host = new_host(stack)
        connect_router(stack, Path(os.environ["TMPDIR"]), host, args.rtt // 2)
        print(f"measured round-trip time {round_trip_ms():.1f} ms", flush=True)
        for number in range(1, args.runs + 1):
            for name, samples in times.items():
                with_large_file = name == "dfs" and number == args.runs and args.large > 0
                samples.append(run(name, args, host, with_large_file))
    if "syncthing" in times:
        ratio = statistics.median(times["syncthing"]) / statistics.median(times["dfs"])
        print(f"small files: dfs is {ratio:.1f} times as fast as Syncthing")


if __name__ == "__main__":
    try:
        main()
    except (BenchError, OSError) as error:
        sys.exit(f"bench: {error}")
