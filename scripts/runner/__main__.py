"""The test runner. scripts/test starts it, provides `TMPDIR` and cleans up after it."""

from __future__ import annotations

import argparse
import os
import random
import signal
import sys
import tempfile
import time
from pathlib import Path

import cargo
import schedule
from jobs import Job, Tier
from report import Report, duration
from suites import SUITES, Suite

HEADINGS = {
    Tier.DEFAULT: "default suites:",
    Tier.ALL: "--all adds the tests with ZooKeeper or PostgreSQL, the expensive ones, and:",
    Tier.LONG: "--long adds the most expensive tests, and these, which run one at a time:",
}
# Prefixes of the variables that configure dfs and the database client.
USER_SETTINGS = (
    *("DFS_CACHE", "DFS_IDENTITIES", "DFS_NO_AUTHENTICATION", "DFS_SERVER", "DFS_ZOOKEEPER"),
    *("KRB5", "PG", "XDG_"),
)


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    listing = ""
    for tier, heading in HEADINGS.items():
        rows = (f"  {s.name:<12} {s.description}\n" for s in SUITES if s.tier == tier)
        listing += f"{heading}\n{''.join(rows)}\n"
    parser = argparse.ArgumentParser(
        prog="scripts/test",
        description="Build and run the tests",
        epilog=listing,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("suites", nargs="*", metavar="SUITE", help="run all tests of these suites, and no others")
    add("--all", action="store_true", help="run every regular suite, as CI does")
    add("--long", action="store_true", help="run everything, with a new seed; takes hours")
    add("-k", dest="text", default="", help="run only the tests whose names contain TEXT")
    add("-j", dest="jobs", type=int, help="run JOBS tests at a time [default: follows the load]")
    add("--record", action="store_true", help="with --all, update the durations that set the order")
    arguments = parser.parse_intermixed_args()
    for name in set(arguments.suites) - {suite.name for suite in SUITES}:
        parser.error(f"unknown suite '{name}'; --help lists the suites")
    if arguments.jobs is not None and arguments.jobs < 1:
        parser.error("-j needs a positive number")
    if arguments.record and (arguments.suites or arguments.text or not arguments.all):
        parser.error("--record needs a whole run with --all")
    return arguments


def build(suites: list[Suite]) -> list[cargo.Binary]:
    """Build what the suites need, and return their test binaries."""
    targets = sorted({target for suite in suites for target in suite.test_targets()})
    binaries = cargo.build_tests(targets) if targets else []
    if any(suite.needs_programs for suite in suites):
        cargo.build(["--lib", "--bins", "--examples"])
    return binaries


def set_environment(*, is_long: bool, is_complete: bool) -> None:
    """Set the variables that all jobs inherit, and remove the user's settings for dfs."""
    for name in [name for name in os.environ if name.startswith(USER_SETTINGS)]:
        del os.environ[name]
    if is_long:
        os.environ.setdefault("DFS_SEED", str(random.randrange(10**9)))
        os.environ["DFS_LONG"] = "1"
    os.environ["PROPTEST_RNG_SEED"] = os.environ.get("DFS_SEED", "1")
    if not is_complete:
        os.environ["DFS_WITHOUT_SERVICES"] = "1"


def run(arguments: argparse.Namespace) -> bool:
    """Run the selected tests, and return whether they have passed."""
    started = time.monotonic()
    tier = Tier.LONG if arguments.long else Tier.ALL if arguments.all else Tier.DEFAULT
    named = [suite for suite in SUITES if suite.name in arguments.suites]
    suites = named or [suite for suite in SUITES if suite.tier <= tier]
    # A selection includes its expensive jobs.
    job_tier = Tier.LONG if named or arguments.text else tier
    set_environment(is_long=arguments.long, is_complete=job_tier > Tier.DEFAULT)

    print(f"seed {os.environ['PROPTEST_RNG_SEED']}; building, which is slow the first time")
    binaries = build(suites)
    concurrent: list[Job] = []
    serial: list[Job] = []
    left_out: list[Job] = []
    for suite in suites:
        for job in (job for job in suite.jobs(binaries) if arguments.text in job.name):
            if job.tier > job_tier:
                left_out.append(job)
            else:
                (serial if suite.tier == Tier.LONG else concurrent).append(job)
    if not concurrent and not serial:
        sys.exit(f"test: no test matches '{arguments.text}'")

    total = len(concurrent) + len(serial)
    print(f"[{duration(time.monotonic() - started)}] built, {total} jobs to run")
    report = Report(started, total, cargo.PROGRAMS.parent / "test-logs")
    logs = Path(tempfile.mkdtemp(prefix="logs-"))
    for batch, slots in (schedule.longest_first(concurrent), arguments.jobs), (serial, 1):
        for result in schedule.run(batch, schedule.Slots(slots), logs):
            report.add(result)
    if arguments.record:
        schedule.record_durations(report.results)
    return report.summarize(left_out, allow_skips=os.environ.get("CI") != "true")


if __name__ == "__main__":
    # An exception ends the running jobs.
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    try:
        sys.exit(0 if run(parse_arguments()) else 1)
    except cargo.BuildError as error:
        print(f"test: {error}\n\n0 passed, 1 failed, 0 skipped")
        sys.exit(1)
