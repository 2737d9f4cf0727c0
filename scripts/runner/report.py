"""Prints the progress of a run and its summary."""

from __future__ import annotations

import shutil
import sys
import time
from collections import defaultdict
from pathlib import Path

from jobs import DEFERRED, Job, Result, Tier

PROGRESS_EVERY_S = 1 if sys.stdout.isatty() else 60
SLOWEST_SHOWN = 5
FAILURES_SHOWN = 10
LINES_PER_FAILURE = 40
# Beyond this number, the tests that lack one prerequisite are named in a file.
SKIPS_SHOWN = 10


def duration(seconds: float) -> str:
    """Format as minutes and seconds."""
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


class Report:
    """The results of a run."""

    def __init__(self, started: float, total: int, kept: Path) -> None:
        """`kept` receives the logs of failed jobs and the list of skipped tests."""
        self.results: list[Result] = []
        self._started, self._total, self._kept = started, total, kept
        self._shown_at = time.monotonic()
        shutil.rmtree(kept, ignore_errors=True)
        kept.mkdir(parents=True, exist_ok=True)

    def add(self, result: Result | None) -> None:
        """Add a result, if any, and show the progress."""
        erase, end = ("\r\033[K", "") if sys.stdout.isatty() else ("", "\n")
        if result:
            self.results.append(result)
            if result.failed:
                shutil.copy(result.log, self._kept)
                print(f"{erase}FAILED {result.job.name}")
        now, done = time.monotonic(), len(self.results)
        is_last = result is not None and done == self._total
        if is_last or now - self._shown_at >= PROGRESS_EVERY_S:
            self._shown_at = now
            line = f"{erase}[{duration(now - self._started)}] {done} of {self._total} done"
            print(line, end="\n" if is_last else end, flush=True)

    def summarize(self, left_out: list[Job], *, allow_skips: bool) -> bool:
        """Print the summary and return whether the run has passed. `left_out` jobs never ran."""
        self._failures()
        print("\nslowest:")
        for result in sorted(self.results, key=lambda result: -result.seconds)[:SLOWEST_SHOWN]:
            print(f"{duration(result.seconds):>7} {result.job.name}")
        self._skips()
        print(f"\n{'suite':<12} {'passed':>7} {'failed':>7} {'skipped':>7}")
        for suite in sorted({result.job.suite for result in self.results}):
            counts = _totals([result for result in self.results if result.job.suite == suite])
            print(f"{suite:<12}", *(f"{count:>7}" for count in counts))
        long = sum(job.tier == Tier.LONG for job in left_out)
        if deferred := len(left_out) - long + sum(result.deferred for result in self.results):
            print(
                f"\n`{DEFERRED}` also runs {deferred} expensive and cluster tests, and more suites."
            )
        elif long:
            print(f"\n`scripts/test --long` also runs {long} expensive tests, and more suites.")
        passed, failed, skipped = _totals(self.results)
        if skipped and not allow_skips:
            print("\nSkipped tests fail the run in CI.")
        print(f"\n{passed} passed, {failed} failed, {skipped} skipped")
        return not failed and (allow_skips or not skipped)

    def _failures(self) -> None:
        for result in [result for result in self.results if result.failed][:FAILURES_SHOWN]:
            print(f"\n== {result.job.name} (whole output: {self._kept / result.log.name})")
            lines = result.log.read_text(errors="replace").splitlines()
            # The logs of servers and mounts follow a panic, and can be long.
            panics = [number for number, line in enumerate(lines) if " panicked at " in line]
            shown = lines[panics[0] :] if panics else lines[-LINES_PER_FAILURE:]
            replay = [line for line in shown[LINES_PER_FAILURE:] if line.startswith("replay: ")]
            print(*(line[:400] for line in shown[:LINES_PER_FAILURE] + replay), sep="\n")

    def _skips(self) -> None:
        names = defaultdict(list)
        for name, what in sorted(skip for result in self.results for skip in result.skipped):
            names[what].append(name)
        listing = self._kept / "skipped.txt"
        listing.write_text("".join(f"{n}: requires {w}\n" for w in names for n in names[w]))
        for what, tests in names.items():
            print(f"\nskipped, requires {what}:", *tests[:SKIPS_SHOWN], sep="\n  ")
            if len(tests) > SKIPS_SHOWN:
                print(f"  and {len(tests) - SKIPS_SHOWN} more, which are named in {listing}")


def _totals(results: list[Result]) -> tuple[int, int, int]:
    return (
        sum(result.passed for result in results),
        sum(result.failed for result in results),
        sum(len(result.skipped) for result in results),
    )
