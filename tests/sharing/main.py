"""The program behind `scripts/bench shared`.

The script runs it as the first process of new network, mount, IPC and PID namespaces, with the
programs in $DFS_BIN_DIR and an empty $TMPDIR.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import os
import shutil
import signal
import statistics
import sys
import sysconfig
import textwrap
import time
from pathlib import Path

from measure import Run, expected_outputs, measure_all
from network import connect_router, new_host, shell
from report import Results, table
from systems import SYSTEMS, BenchError, System, accepts_connections, find_program
from workloads import ROWS, Row, source_files, with_prerequisites, write_inputs

NAMES = [row.name for row in ROWS]
ROW_LIST = textwrap.fill(f"Rows: {' '.join(NAMES)}", 100, break_on_hyphens=False)
EPILOG = f"""\
Systems:
  dfs           a single server
  dfs-plain     without history and quotas
  dfs-secure    with authentication and root squashing; the user 'daemon' runs the workloads
  dfs-personal  the same, with an invitation --as daemon
  dfs-postgres  a name server with PostgreSQL, and a separate file store
  moosefs       needs mfsmaster, mfschunkserver and mfsmount
  seaweedfs     needs weed

{ROW_LIST}

"cold" is a new mount with an empty cache, and "shared" follows a read of the whole tree by the
other mount. In "alternate", the mounts take turns creating files in one directory; in
"two-writers", each creates 200 concurrently. The rsync rows copy the tree of "untar", and then
replace every file. "rewrite-one", "flock" and "sqlite-select" repeat their operation 200 times,
and the other SQLite rows commit 100 transactions. Each time includes an fsync of the directory.
"rival/dfs" is the time of the faster rival divided by dfs's.

Requires root, and works in ${{DFS_TEST_DIR:-/var/tmp}}. With DFS_BIN_DIR nothing is built: dfs,
dfs-server and dfs-fuse are taken from there. Keep the machine otherwise idle. Exits with 1 if a
workload fails or its output differs from that in a local directory, never because of a timing."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench shared",
        usage="%(prog)s [OPTION...] [SYSTEM...]",
        description="Time two mounts that share a source tree over a link with latency",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("systems", nargs="*", metavar="SYSTEM", help="columns of the table, or all [default: dfs]")
    add(
        "--rtt",
        type=int,
        default=3,
        metavar="MS",
        help="round-trip time: 0, or from 2 [default: 3]",
    )
    add("--runs", type=int, default=1, metavar="N", help="runs for each median [default: 1]")
    add("--only", metavar="ROWS", help="comma-separated rows; the rows that they need run too")
    add("--tree", type=Path, metavar="DIR", help="source tree [default: Python's standard library]")
    add("--json", type=Path, metavar="FILE", help="write every sample to FILE, with calls by type")
    add("--logs", type=Path, metavar="DIR", help="keep the logs of servers and mounts in DIR")
    add("--check", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_intermixed_args()
    args.systems = list(
        SYSTEMS if args.systems == ["all"] else dict.fromkeys(args.systems or ["dfs"])
    )
    args.only = NAMES if args.only is None else args.only.split(",")
    args.tree = args.tree or Path(sysconfig.get_path("stdlib"))
    args.files = source_files(args.tree)
    if problem := usage_problem(args):
        parser.error(problem)
    return args


def systems_problem(names: list[str], known: dict[str, type[System]]) -> str | None:
    for name in names:
        if name not in known:
            return f"unknown system '{name}'"
        if missing := [needed for needed in known[name].programs if not find_program(needed)]:
            return f"{name} needs {', '.join(missing)}\nhint: {known[name].install_hint}"
    return None


def json_problem(path: Path | None) -> str | None:
    if path and (path.is_dir() or not path.parent.is_dir()):
        return f"--json must name a file in an existing directory: '{path}'"
    return None


def usage_problem(args: argparse.Namespace) -> str | None:
    if problem := systems_problem(args.systems, SYSTEMS):
        return problem
    if unknown := [name for name in args.only if name not in NAMES]:
        return f"unknown row '{unknown[0]}'"
    if args.rtt < 0 or args.rtt == 1:
        return "--rtt must be 0 or at least 2"
    if args.runs < 1:
        return "--runs must be at least 1"
    if len(args.files) < 3:
        return f"--tree must be a directory with at least 3 source files: '{args.tree}'"
    return json_problem(args.json)


def round_trip_ms() -> float:
    """Return the median time that the far host takes to refuse a connection."""
    times = []
    for _ in range(21):
        started = time.monotonic()
        accepts_connections(1)
        times.append(1000 * (time.monotonic() - started))
    return statistics.median(times)


def run_systems(args: argparse.Namespace, rows: list[Row], work: Path, host: int) -> Results:
    environment = {
        **write_inputs(args.tree, args.files, work),
        "PATH": os.environ["PATH"],
        "PYTHON": sys.executable,
        "HOME": str(work),
        "GIT_CONFIG_NOSYSTEM": "1",
    }
    expected = expected_outputs(rows, work / "local", environment)
    results: Results = {name: [] for name in args.systems}
    # The systems take turns, so that a change in the machine's load affects all of them.
    for number in range(1, args.runs + 1):
        for name, runs in results.items():
            label, started = f"{name}-{number}", time.monotonic()
            directory, logs = work / label, (args.logs or work / "logs") / label
            directory.mkdir()
            logs.mkdir(parents=True, exist_ok=True)
            system = SYSTEMS[name](directory, logs, host)
            try:
                runs.append(measure_all(label, Run(system, environment, expected), rows))
            finally:
                system.stop()
            shutil.rmtree(directory, ignore_errors=True)
            print(f"{name}, run {number}: {time.monotonic() - started:.0f} s", file=sys.stderr)
    return results


def terminate(number: int, _frame: object) -> None:
    """Unwind once; a repeated signal must not interrupt the cleanup."""
    signal.signal(number, signal.SIG_IGN)
    sys.exit(128 + number)


def enter_namespaces(command: str) -> Path:
    """Prepare the new namespaces, and return the working directory."""
    if os.getpid() != 1:
        sys.exit(f"this program changes its network namespace; run it with scripts/bench {command}")
    signal.signal(signal.SIGTERM, terminate)
    os.umask(0o022)
    work = Path(os.environ["TMPDIR"]).resolve()
    # PostgreSQL and the workloads of dfs-secure run as other users.
    work.chmod(0o755)
    # A mount that is killed leaves its record here.
    shell("mkdir -p /run/dfs && mount -t tmpfs dfs-bench /run/dfs")
    return work


def main() -> int:
    args = parse_arguments()
    if args.check:
        return 0
    work, rows = enter_namespaces("shared"), with_prerequisites(args.only)
    with contextlib.ExitStack() as stack:
        host = new_host(stack)
        # The link delays each direction by whole milliseconds, and adds up to 1 ms of its own.
        connect_router(stack, work, host, args.rtt // 2)
        rtt_ms = round_trip_ms()
        print(f"{len(args.files)} files, measured round-trip time {rtt_ms:.1f} ms", flush=True)
        results = run_systems(args, rows, work, host)
    print(table(results, [row.name for row in rows]))
    if args.json:
        record = {"files": len(args.files), "rtt_ms": rtt_ms, "systems": results}
        args.json.write_text(json.dumps(record, default=dataclasses.asdict, indent=1) + "\n")
    return int(any(len(run) < len(rows) for runs in results.values() for run in runs))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (BenchError, OSError) as error:
        sys.exit(f"bench: {error}")
