"""Formats the medians as a table."""

from __future__ import annotations

import statistics

from measure import Sample
from systems import SYSTEMS, Dfs

# For each system, the samples of each run by row. A row that failed has no sample.
Results = dict[str, list[dict[str, Sample]]]


def medians(runs: list[dict[str, Sample]], row: str) -> tuple[float, int] | None:
    """Return the seconds and the calls, or None if the row failed in any run."""
    if any(row not in run for run in runs):
        return None
    return (
        statistics.median(run[row].seconds for run in runs),
        statistics.median_low(sum(run[row].calls.values()) for run in runs),
    )


def table(results: Results, rows: list[str]) -> str:
    ours = [name for name in results if issubclass(SYSTEMS[name], Dfs)]
    rivals = [name for name in results if name not in ours]
    lines = [["seconds (calls)", *results, *(f"rival/{name}" for name in ours if rivals)]]
    for row in rows:
        found = {name: both for name, runs in results.items() if (both := medians(runs, row))}
        cells = dict.fromkeys(results, "failed")
        for name, (seconds, calls) in found.items():
            cells[name] = f"{seconds:.2f} ({calls})" if name in ours else f"{seconds:.2f}"
        best = min((found[name][0] for name in rivals if name in found), default=None)
        ratios = [f"{best / found[n][0]:.1f}x" if best and n in found else "-" for n in ours]
        lines.append([row, *cells.values(), *(ratios if rivals else [])])
    return aligned(lines)


def aligned(lines: list[list[str]]) -> str:
    """Align the first column to the left, and the others to the right."""
    first, *widths = (max(map(len, column)) for column in zip(*lines, strict=True))
    return "\n".join(
        "  ".join([name.ljust(first), *map(str.rjust, rest, widths)]) for name, *rest in lines
    )
