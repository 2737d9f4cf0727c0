"""Fixtures. `scripts/test release` sets `DFS_RELEASE_DIR` to the output of scripts/release."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from machines import Network


@pytest.fixture(scope="session")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory that every machine sees as /run/manual."""
    directory = tmp_path_factory.mktemp("shared")
    directory.chmod(0o755)
    for name in "bin", "log", "wheels":
        (directory / name).mkdir()
    # These come first in PATH, so that an installation fails if it tries to compile.
    for name in "cargo", "rustc", "cc":
        (directory / "bin" / name).symlink_to("/bin/false")
    shutil.copytree(os.environ["DFS_RELEASE_DIR"], directory / "release")
    return directory


@pytest.fixture
def network(tmp_path: Path, shared: Path) -> Iterator[Network]:
    """Provide an empty network, and switch off its machines after the test."""
    network = Network(tmp_path.resolve(), shared)
    yield network
    network.switch_off()
    shutil.rmtree(tmp_path)
