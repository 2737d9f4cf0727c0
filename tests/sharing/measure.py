"""Runs the workloads on one file system, and compares their output with a local directory."""

from __future__ import annotations

import multiprocessing
import os
import pwd
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from systems import BenchError, System, as_user
from workloads import Row, Step

STEP_TIMEOUT_S = 1800
CALL_TIMEOUT_S = 300
FAILURES = (BenchError, OSError, subprocess.SubprocessError)
# MooseFS and SeaweedFS cache attributes for 1 s, and dfs takes a reader for idle after 1 s.
PAUSE_S = 1.1
# The output of each step of each row.
Outputs = dict[tuple[str, Step], Counter[str]]
T = TypeVar("T")


@dataclass(frozen=True)
class Sample:
    """One run of one row."""

    seconds: float
    calls: dict[str, int]


def execute(step: Step, user: str, environment: dict[str, str]) -> Counter[str]:
    """Run a step, sync the directory that it ends in, and return the lines of its output."""
    script = f'cd "${step.mount.upper()}" && {step.command} && sync .'
    # Not `subprocess.run`: after a signal it would wait for a process that a hung mount blocks.
    process = subprocess.Popen(
        [*as_user(user), "bash", "-c", script],
        cwd="/",
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        errors="replace",
    )
    output, errors = process.communicate(timeout=STEP_TIMEOUT_S)
    if process.returncode or errors:
        problem = f"exited with {process.returncode}: {errors.strip()[-500:]}"
        raise BenchError(f"`{step.command}` on {step.mount} {problem}")
    return Counter(output.splitlines())


def call_as(user: str, function: Callable[[], T]) -> T:
    """Call a function in a child process, so that a hung mount cannot block this one."""
    receiver, sender = multiprocessing.Pipe(duplex=False)

    def child() -> None:
        account = pwd.getpwnam(user)
        os.setgroups([])
        os.setgid(account.pw_gid)
        os.setuid(account.pw_uid)
        try:
            sender.send(function())
        except FAILURES as error:
            sender.send(BenchError(str(error)))

    process = multiprocessing.get_context("fork").Process(target=child, daemon=True)
    with receiver:
        with sender:
            process.start()
        if not receiver.poll(CALL_TIMEOUT_S):
            process.kill()
            raise TimeoutError(f"a workload did not end within {CALL_TIMEOUT_S} s")
        process.join(1)
        try:
            result: T | BenchError = receiver.recv()
        except EOFError:
            raise BenchError(f"a workload exited with {process.exitcode}") from None
    if isinstance(result, BenchError):
        raise result
    return result


def expected_outputs(rows: list[Row], local: Path, environment: dict[str, str]) -> Outputs:
    """Run the rows in a local directory, which stands for both mounts."""
    local.mkdir()
    environment = {**environment, "A": str(local), "B": str(local)}
    return {
        (row.name, step): execute(step, "root", environment)
        for row in rows
        for step in (*row.setup, row.timed, *row.checks)
    }


class Run:
    """One pass over the rows on a new file system."""

    def __init__(self, system: System, environment: dict[str, str], expected: Outputs) -> None:
        self.system, self.expected = system, expected
        mounts = {side.upper(): str(system.directory / side) for side in "ab"}
        self.environment = {**environment, **mounts}
        self.last_mount, self.last_end = "a", 0.0

    def start(self) -> None:
        """Start the servers and both mounts."""
        self.system.start()
        self.system.mount("a")
        self.system.wait_until_writable()
        self.system.mount("b")

    def measure(self, row: Row) -> Sample:
        """Time a row and check its result."""
        for step in row.setup:
            self.untimed(row, step)
        if row.is_cold:
            self.system.mount(row.timed.mount)
        if not row.is_cold or row.timed.mount != self.last_mount:
            self.pause()
        calls, started = self.system.calls(), time.monotonic()
        self.verify(row, row.timed)
        sample = Sample(self.last_end - started, dict(self.system.calls() - calls))
        if defect := self.system.defects.get(row.name):
            print(f"{row.name} is not checked: {defect}", file=sys.stderr)
            return sample
        for step in row.checks:
            self.untimed(row, step)
        return sample

    def untimed(self, row: Row, step: Step) -> None:
        """Run a step that prepares or checks a row."""
        if step.mount != self.last_mount:
            self.pause()
        self.verify(row, step)

    def pause(self) -> None:
        """Let the short-lived state of the previous step expire."""
        time.sleep(max(0, self.last_end + PAUSE_S - time.monotonic()))

    def verify(self, row: Row, step: Step) -> None:
        """Run a step and compare its output."""
        try:
            found = execute(step, self.system.user, self.environment)
        finally:
            self.last_mount, self.last_end = step.mount, time.monotonic()
        expected = self.expected[row.name, step]
        if found != expected:
            missing, extra = sorted(expected - found), sorted(found - expected)
            raise BenchError(
                f"the output of `{step.command}` on {step.mount} differs from a local directory: "
                f"{len(missing)} lines missing {missing[:3]}, {len(extra)} unexpected {extra[:3]}"
            )


def measure_all(label: str, run: Run, rows: list[Row]) -> dict[str, Sample]:
    """Return the samples of the rows that worked, and report the failures."""
    samples = {}
    try:
        run.start()
        for row in rows:
            try:
                samples[row.name] = run.measure(row)
            except BenchError as error:
                print(f"{label}: {row.name} failed: {error}", file=sys.stderr)
    except FAILURES as error:
        print(f"{label}: cannot continue: {error}", file=sys.stderr)
    if len(samples) < len(rows):
        print_logs(run.system)
    return samples


def print_logs(system: System) -> None:
    for log in sorted(system.logs.iterdir()):
        tail = log.read_text(errors="replace").splitlines()[-10:]
        print(f"--- last lines of {log.name}", *tail, sep="\n", file=sys.stderr)
