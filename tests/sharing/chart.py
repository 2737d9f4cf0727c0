"""The program behind `scripts/bench chart`, which draws the output of `scripts/bench shared`."""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path

import matplotlib
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, NullLocator

from measure import Sample
from report import Results, medians

ROWS = {
    "untar": "tar -x",
    "git-commit": "git add, commit",
    "rsync-in": "rsync -a",
    "shared-checkout": "git checkout, shared",
    "shared-sed": "sed -i, shared",
    "cold-git-status": "git status, cold",
    "cold-grep": "grep -r, cold",
    "cold-find": "find, cold",
    "sqlite-journal": "100 SQLite transactions",
    "rewrite-one": "rewrite one file 200 times",
    "alternate": "create files in turns",
}
# The label, colour and marker of each system. The markers keep it readable without colour.
SYSTEMS = {
    "dfs": ("dfs", "#0072b2", "o"),
    "dfs-personal": ("dfs, personal mount", "#56b4e9", "D"),
    "moosefs": ("MooseFS", "#d55e00", "s"),
    "seaweedfs": ("SeaweedFS", "#e69f00", "^"),
}


def read(path: Path) -> tuple[Results, str]:
    """Return the samples of the systems to draw, and the chart's title."""
    record = json.loads(path.read_text())
    results = {
        name: [{row: Sample(**sample) for row, sample in run.items()} for run in runs]
        for name, runs in record["systems"].items()
        if name in SYSTEMS
    }
    return results, f"{record['files']} source files, {record['rtt_ms']:.1f} ms per round trip"


def draw(results: Results, title: str, path: Path) -> None:
    figure = Figure(figsize=(8, 4.6), layout="constrained")
    axes = figure.subplots()
    for name, runs in results.items():
        found = [(both[0], y) for y, row in enumerate(ROWS) if (both := medians(runs, row))]
        label, colour, marker = SYSTEMS[name]
        if found:
            axes.plot(*zip(*found, strict=True), marker, color=colour, label=label, markersize=7)
    axes.set(xscale="log", xlabel="seconds (logarithmic; less is better)", title=title)
    axes.xaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axes.xaxis.set_minor_locator(NullLocator())
    axes.xaxis.set_major_formatter("{x:g}")
    axes.set_yticks(range(len(ROWS)), ROWS.values())
    axes.set_ylim(len(ROWS) - 0.5, -0.5)
    axes.grid(color="#dddddd")
    axes.legend(loc="upper center", bbox_to_anchor=(0.4, -0.14), ncol=len(results), frameon=False)
    # The same samples give the same file, and its text stays text.
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "dfs"}):
        figure.savefig(path, metadata={"Date": None, "Creator": None})


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/bench chart", description="Draw the results of scripts/bench shared"
    )
    parser.add_argument("json", type=Path, metavar="JSON", help="a file that its --json wrote")
    parser.add_argument("image", type=Path, metavar="IMAGE", help="the .svg or .png file to write")
    args = parser.parse_args()
    try:
        results, title = read(args.json)
        if not results:
            raise ValueError(f"it has none of the systems {', '.join(SYSTEMS)}")
        draw(results, title, args.image)
    except (OSError, ValueError, KeyError, TypeError) as error:
        sys.exit(f"bench: cannot draw '{args.json}': {error}")


if __name__ == "__main__":
    main()
