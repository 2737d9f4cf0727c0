"""Runs jobs concurrently, longest first. The number of slots grows while processors are idle."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from jobs import Job, Result, judge

DURATIONS = Path(__file__).with_name("durations.txt")
# Shorter jobs are not recorded, because their order does not matter.
RECORDED_MIN_S = 8
SLOTS_PER_PROCESSOR_MIN = 2
SLOTS_PER_PROCESSOR_MAX = 8
# A slot is added above the first share of idle time, and removed below the second.
IDLE_TO_GROW = 0.2
IDLE_TO_SHRINK = 0.05
ADJUST_EVERY_S = 0.5
POLL_S = 0.02


def longest_first(jobs: list[Job]) -> list[Job]:
    """Sort by recorded duration. The order only affects how long a run takes."""
    rows = (line.split(maxsplit=1) for line in DURATIONS.read_text().splitlines())
    seconds = {name: int(value) for value, name in rows if value != "#"}
    return sorted(jobs, key=lambda job: -seconds.get(job.name, 0))


def record_durations(results: list[Result]) -> None:
    """Replace the recorded durations."""
    long = sorted((r.job.name, round(r.seconds)) for r in results if r.seconds >= RECORDED_MIN_S)
    rows = "".join(f"{seconds} {name}\n" for name, seconds in long)
    DURATIONS.write_text(f"# Seconds per job, from `scripts/test --all --record`.\n{rows}")


class Slots:
    """The number of jobs that may run concurrently."""

    def __init__(self, fixed: int | None) -> None:
        self._processors = {f"cpu{number}" for number in os.sched_getaffinity(0)}
        self._min = fixed or SLOTS_PER_PROCESSOR_MIN * len(self._processors)
        self._max = fixed or SLOTS_PER_PROCESSOR_MAX * len(self._processors)
        self._count, self._sampled_at, self._ticks = self._min, time.monotonic(), self._sample()

    def count(self) -> int:
        """Return the number, adjusted to the recent idle time."""
        if time.monotonic() - self._sampled_at >= ADJUST_EVERY_S:
            before, self._ticks, self._sampled_at = self._ticks, self._sample(), time.monotonic()
            idle = (self._ticks[0] - before[0]) / max(self._ticks[1] - before[1], 1)
            step = (idle > IDLE_TO_GROW) - (idle < IDLE_TO_SHRINK)
            self._count = min(max(self._count + step, self._min), self._max)
        return self._count

    def _sample(self) -> tuple[int, int]:
        """Return the idle and the total clock ticks. Waiting for a disk is not idle."""
        rows = (line.split() for line in Path("/proc/stat").read_text().splitlines())
        ticks = [[int(n) for n in row[1:9]] for row in rows if row[0] in self._processors]
        return sum(row[3] for row in ticks), sum(map(sum, ticks))


@dataclass(frozen=True)
class _Running:
    job: Job
    process: subprocess.Popen[bytes]
    log: Path
    started: float

    def kill(self) -> None:
        """Kill the job and what it has left running in its process group."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)

    def result(self) -> Result | None:
        """Return the result if the job has ended. A job that exceeds its timeout is ended."""
        seconds = time.monotonic() - self.started
        status = self.process.poll()
        if status is None and seconds < self.job.timeout_s:
            return None
        self.kill()
        if status is None or status < 0:
            cause = "timed out" if status is None else f"killed by signal {-status}"
            with self.log.open("a") as log:
                print(f"{cause} after {seconds:.0f} s", file=log)
        status = 1 if status is None else status
        return judge(self.job, seconds, status, self.log, self.log.with_suffix(".skipped"))


def run(jobs: list[Job], slots: Slots, logs: Path) -> Iterator[Result | None]:
    """Run the jobs in order and yield their results. Also yield `None` while time passes."""
    waiting, prefix = deque(jobs), _private_mounts()
    running: list[_Running] = []
    try:
        while waiting or running:
            while waiting and len(running) < slots.count():
                running.append(_start(waiting.popleft(), prefix, logs))
            time.sleep(POLL_S)
            for one in list(running):
                if result := one.result():
                    running.remove(one)
                    yield result
            yield None
    finally:
        for one in running:
            one.kill()


def _start(job: Job, prefix: list[str], logs: Path) -> _Running:
    log = logs / (re.sub(r"[^\w-]+", "-", job.name)[-200:] + ".log")
    environment = os.environ | job.environment | {"DFS_SKIP_LOG": str(log.with_suffix(".skipped"))}
    with log.open("ab") as output:
        process = subprocess.Popen(
            prefix + job.command,
            cwd=job.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    return _Running(job, process, log, time.monotonic())


def _private_mounts() -> list[str]:
    """Return the command prefix that isolates a job, if it is permitted.

    It hides the job's mounts from other jobs, and the machine's logins from the job.
    """
    hide_logins = '{ [ ! -d /etc/dfs ] || mount -t tmpfs -o mode=755 none /etc/dfs; } && exec "$@"'
    prefix = ["unshare", "--mount", "--", "sh", "-c", hide_logins, "job"]
    with contextlib.suppress(FileNotFoundError):
        if subprocess.run([*prefix, "true"], stderr=subprocess.DEVNULL).returncode == 0:
            return prefix
    return []
