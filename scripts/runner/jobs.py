"""A job is one process that runs one test or one whole suite. This module also judges its end."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The prerequisite that `dfs_fixtures::require_service` reports when services are left out.
DEFERRED = "scripts/test --all"

_LIBTEST = re.compile(r"^test result: (\S+) (\d+) passed; (\d+) failed", re.MULTILINE)
_PYTEST = re.compile(r"^\d+ (?:passed|failed|skipped|error).* in [\d.]+s", re.MULTILINE)
_CARGO_ERROR = re.compile(r"^error: (?:doc)?test failed", re.MULTILINE)


class Tier(IntEnum):
    """The smallest run that includes a suite or a job."""

    DEFAULT = 0
    ALL = 1
    LONG = 2


@dataclass(frozen=True)
class Job:
    """A command, and how to run it."""

    suite: str
    name: str
    command: list[str]
    timeout_s: float
    directory: Path = ROOT
    environment: dict[str, str] = field(default_factory=dict)
    # A single test counts once, whatever it prints. A suite's counts come from its output.
    is_single: bool = True
    # An expensive job belongs to a later tier than its suite.
    tier: Tier = Tier.DEFAULT


@dataclass(frozen=True)
class Result:
    """The outcome of a job."""

    job: Job
    seconds: float
    log: Path
    passed: int = 0
    failed: int = 0
    # The name and the missing prerequisite of each skipped test.
    skipped: tuple[tuple[str, str], ...] = ()
    deferred: int = 0


def judge(job: Job, seconds: float, status: int, log: Path, skip_log: Path) -> Result:
    """Count the tests of a job that has ended.

    A test whose prerequisite is missing appends `NAME: requires WHAT` to the skip log and fails.
    Every other failure counts, including an exit status that the output does not explain.
    """
    lines = skip_log.read_text().splitlines() if skip_log.exists() else []
    skips = [(name, what) for name, _, what in (line.partition(": requires ") for line in lines)]
    if job.is_single:
        if not skips:
            return Result(job, seconds, log, passed=int(status == 0), failed=int(status != 0))
        if skips[0][1] == DEFERRED:
            return Result(job, seconds, log, deferred=1)
        return Result(job, seconds, log, skipped=((job.name, skips[0][1]),))

    output = log.read_text(errors="replace")
    passed, failed = _libtest_counts(output)
    if skips and skips[0][0] == job.suite and not passed + failed:
        # The suite did not start.
        return Result(job, seconds, log, skipped=tuple(skips))
    if len(skips) > failed or (status != 0 and failed == 0):
        failed = len(skips) + 1
    failed -= len(skips)
    for totals in _PYTEST.findall(output):
        counts = {word: int(count) for count, word in re.findall(r"(\d+) (\w+)", totals)}
        passed += counts.get("passed", 0)
        failed = max(failed, counts.get("failed", 0))
    skips += re.findall(r"^SKIPPED \[\d+\] (\S+): (?:requires )?(.*)", output, re.MULTILINE)
    # A check without tests of its own, such as a linter, counts as one test.
    passed = passed or int(not failed and not skips)
    return Result(job, seconds, log, passed, failed, tuple(skips))


def _libtest_counts(output: str) -> tuple[int, int]:
    results = _LIBTEST.findall(output)
    # A test binary that crashed has an error line from cargo but no result line.
    crashed = len(_CARGO_ERROR.findall(output)) - sum(word == "FAILED." for word, _, _ in results)
    failed = sum(int(count) for _, _, count in results) + max(crashed, 0)
    return sum(int(count) for _, count, _ in results), failed
