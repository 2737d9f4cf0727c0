"""The test suites, and the jobs of each."""

from __future__ import annotations

import math
import os
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from cargo import PROGRAMS, Binary
from jobs import ROOT, Job, Tier

# These only end a hung job. The tests have their own, shorter deadlines.
TEST_TIMEOUT_S = 15 * 60
SUITE_TIMEOUT_S = 45 * 60
# The last fixed seed of each tier. The scenarios repeat every 64 seeds.
LAST_SEEDS = {Tier.DEFAULT: 16, Tier.ALL: 64, Tier.LONG: 300}


@dataclass(frozen=True)
class Suite:
    """A suite that is a function of scripts/suite, and runs as one job."""

    name: str
    tier: Tier
    description: str
    # Whether it starts the programs of the debug build.
    needs_programs: bool = True

    def test_targets(self) -> list[str]:
        """Return the cargo options that select its test binaries."""
        return []

    def jobs(self, binaries: list[Binary]) -> Iterator[Job]:
        """Yield its jobs."""
        timeout = math.inf if self.tier == Tier.LONG else SUITE_TIMEOUT_S
        command = [str(ROOT / "scripts/suite"), self.name]
        yield Job(self.name, self.name, command, timeout, is_single=False)


@dataclass(frozen=True)
class RustSuite(Suite):
    """A suite of Rust tests, each of which is a job."""

    # Names of integration tests. `None` stands for the unit tests.
    targets: tuple[str | None, ...] = ()
    # Only the tests whose names contain this text.
    only: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    # If there are any, the tests whose names have none of these prefixes are left to --long.
    sample: tuple[str, ...] = ()

    def test_targets(self) -> list[str]:
        """Return the cargo options that select its test binaries."""
        names = [f"--test={name}" for name in self.targets if name]
        return [*names, "--lib", "--bins"] if None in self.targets else names

    def jobs(self, binaries: list[Binary]) -> Iterator[Job]:
        """Yield one job per test."""
        environment = self.environment | _own_home()
        later = {
            Tier.LONG: tuple(_lines("scripts/runner/long.txt")),
            Tier.ALL: tuple(_lines("scripts/runner/expensive.txt")),
        }
        variant = f" ({self.name})" if self.environment else ""
        for binary in (binary for binary in binaries if binary.target in self.targets):
            for test, is_plain in binary.tests().items():
                if self.only not in test:
                    continue
                name = f"{binary.label()} {test}{variant}"
                command = [binary.path, test, "--exact", "--include-ignored", "--nocapture"]
                tier = next((t for t in later if name.startswith(later[t])), Tier.DEFAULT)
                yield Job(
                    self.name,
                    name,
                    command,
                    TEST_TIMEOUT_S,
                    binary.directory,
                    environment | ({"DFS_PLAIN_TEST": "1"} if is_plain else {}),
                    tier=Tier.LONG if self.sample and not test.startswith(self.sample) else tier,
                )


@dataclass(frozen=True)
class Simulations(Suite):
    """The fixed seeds and the recorded regressions, each of which is a job."""

    def jobs(self, binaries: list[Binary]) -> Iterator[Job]:
        """Yield one job per seed."""
        recorded = {int(line.split()[0]) for line in _lines("tests/sim/regressions.txt")}
        for seed in sorted(recorded.union(range(1, LAST_SEEDS[Tier.LONG] + 1))):
            name, command = f"dfs-sim seed {seed}", [str(PROGRAMS / "dfs-sim"), "--seed", str(seed)]
            tier = min(t for t, last in LAST_SEEDS.items() if seed <= last or seed in recorded)
            yield Job(self.name, name, command, TEST_TIMEOUT_S, tier=tier)


def _lines(path: str) -> list[str]:
    """Return the lines of a file in the repository, without comments and empty lines."""
    return [line for line in (ROOT / path).read_text().splitlines() if line and line[0] != "#"]


def _own_home() -> dict[str, str]:
    """Return variables that hide the user's logins, caches and settings, but not Rust."""
    home = Path(tempfile.gettempdir(), "home")
    home.mkdir(exist_ok=True)
    rust = {"CARGO_HOME": ".cargo", "RUSTUP_HOME": ".rustup"}
    kept = {name: os.environ.get(name, str(Path.home() / path)) for name, path in rust.items()}
    return kept | {"HOME": str(home)}


def _integration_tests() -> tuple[str, ...]:
    packages = [ROOT / "proto", ROOT / "tests/sim", *ROOT.glob("dfs-*"), *ROOT.glob("crates/*")]
    files = {file.stem for package in packages for file in package.glob("tests/*.rs")}
    mains = {file.parent.name for package in packages for file in package.glob("tests/*/main.rs")}
    return tuple(sorted(files | mains))


DEFAULT, ALL, LONG = Tier
SUITES = [
    RustSuite("unit", DEFAULT, "unit tests", needs_programs=False, targets=(None,)),
    RustSuite("process", DEFAULT, "integration tests of each crate", targets=_integration_tests()),
    RustSuite(
        "decoders",
        DEFAULT,
        "malformed input for every network and disk decoder",
        needs_programs=False,
        targets=("decoders",),
    ),
    RustSuite("e2e", DEFAULT, "real mounts, fsx, kills and power loss", targets=("e2e",)),
    Simulations("sim", DEFAULT, "deterministic simulations with fixed seeds"),
    Suite("fmt", ALL, "code formatting", needs_programs=False),
    Suite("build", ALL, "all targets build"),
    Suite("clippy", ALL, "no warnings in any target", needs_programs=False),
    Suite("scripts", ALL, "lints and types of the test scripts", needs_programs=False),
    RustSuite(
        "tidy",
        ALL,
        "style rules for source files and documents",
        needs_programs=False,
        targets=("tidy",),
    ),
    Suite("deny", ALL, "licences, duplicates and sources of dependencies", needs_programs=False),
    Suite("api", ALL, "the last release's Rust API is intact"),
    Suite("disk", ALL, "the cache and the metadata on a full disk", needs_programs=False),
    Suite("examples", ALL, "examples in the Rust library documentation"),
    Suite("python", ALL, "the Python package: tests, types and formatting"),
    Suite("protocol", ALL, "the file store protocol, with an independent client and store"),
    Suite("manual", ALL, "the commands of the README and of several guides"),
    Suite("monitoring", ALL, "metrics, alert rules and the dashboard, with a real Prometheus"),
    Suite("console", ALL, "the web console: lints, types, Chromium and nginx"),
    Suite("kerberos", ALL, "authentication against a real Kerberos server"),
    RustSuite(
        "threads",
        ALL,
        "lease tests against a server with more threads than processors",
        targets=("e2e",),
        only="leases",
        environment={"DFS_E2E_THREADS": "4"},
    ),
    RustSuite(
        "minio",
        ALL,
        "bucket tests against MinIO instead of SeaweedFS: a sample, and all with --long",
        targets=("e2e",),
        only="bucket::",
        environment={"DFS_TEST_S3": "minio"},
        sample=(
            "bucket::backup::generations_in_a_bucket_",
            "bucket::tree_comes_back_",
            "bucket::wrong_settings_",
        ),
    ),
    Suite("seeds", LONG, "simulations with new seeds"),
    Suite("minimal", LONG, "the build without S3 support", needs_programs=False),
    Suite("secured", LONG, "real mounts with a login and TLS"),
    Suite("churn", LONG, "50 times the size of a small disk is written and removed"),
    Suite("mistakes", LONG, "all cells of the matrices of mistakes, outages and partial failures"),
    Suite("upgrade", LONG, "upgrades from the earlier releases"),
    Suite("limits", LONG, "a release server with the most sessions, leases and persistent locks"),
    Suite("large", LONG, "real programs on a million files, and for an hour on one connection"),
    Suite("planted", LONG, "the simulator finds every planted fault"),
    Suite("guest", LONG, "the package, its systemd units and a reboot in an emulated Debian 12"),
    Suite("gateways", LONG, "the guides for Samba and SFTP, and smbtorture"),
    Suite("containers", LONG, "the guide to Docker, Podman and Kubernetes, in an emulated machine"),
    Suite("release", LONG, "the archive, package, wheel and image install", needs_programs=False),
    Suite("conformance", LONG, "third-party suites and our largest tests, against a local disk"),
]
