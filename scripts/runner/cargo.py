"""Builds the workspace and lists its tests.

Every command selects the whole workspace. Cargo resolves features per selection, so any other
selection would rebuild the dependencies.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from jobs import ROOT

PROGRAMS = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve() / "debug"
_REQUIRES = re.compile(r"test (\S+) \.\.\. ignored, requires ")


class BuildError(Exception):
    """A test binary cannot be built or listed. The cause has been printed."""


@dataclass(frozen=True)
class Binary:
    """An executable with Rust's test harness."""

    package: str
    # The name of the integration test, or `None` for the unit tests of a library or program.
    target: str | None
    path: str
    directory: Path

    def label(self) -> str:
        """Return the prefix of its tests' names in reports."""
        return f"{self.package}/{self.target}" if self.target else self.package

    def tests(self) -> dict[str, bool]:
        """Return the names of the tests, and whether plain `cargo test` runs each.

        Of the ignored tests, it includes those that are ignored only for a prerequisite.
        """
        ignored = self._list("--ignored")
        tests = {name: self.target != "e2e" for name in self._list() if name not in ignored}
        # Only a run prints the reasons. It executes none of these tests.
        reasons = _output([self.path, "--exact", "--format=pretty", *ignored]) if ignored else []
        return tests | {match[1]: False for line in reasons if (match := _REQUIRES.match(line))}

    def _list(self, *options: str) -> list[str]:
        lines = _output([self.path, "--list", "--format=terse", *options])
        return [line.removesuffix(": test") for line in lines if line.endswith(": test")]


def build(targets: list[str]) -> None:
    """Build programs or libraries."""
    _output(["cargo", "build", "--workspace", *targets], quiet=True)


def build_tests(targets: list[str]) -> list[Binary]:
    """Build test binaries."""
    options = ["--no-run", "--message-format=json-render-diagnostics"]
    lines = _output(["cargo", "test", "--workspace", *options, *targets], quiet=True)
    binaries = []
    for message in (json.loads(line) for line in lines if line.startswith("{")):
        if message.get("executable") and message["profile"]["test"]:
            target, directory = message["target"], Path(message["manifest_path"]).parent
            # A package ID is `URL#NAME@VERSION`, or `URL#VERSION` if the URL ends with the name.
            package = message["package_id"].rpartition("#")[2].rpartition("@")[0]
            name = target["name"] if target["kind"] == ["test"] else None
            binaries.append(
                Binary(package or directory.name, name, message["executable"], directory)
            )
    return binaries


def _output(command: list[str], *, quiet: bool = False) -> list[str]:
    # Without this, cargo prints a line for each of several hundred crates.
    environment = os.environ | ({"CARGO_TERM_QUIET": "true"} if quiet else {})
    done = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
    lines = done.stdout.splitlines()
    if done.returncode != 0:
        print(*(line for line in lines if not line.startswith("{")), sep="\n")
        raise BuildError(f"`{' '.join(command)}` failed with status {done.returncode}")
    return lines
