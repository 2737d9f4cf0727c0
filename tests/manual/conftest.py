"""Fixtures. `scripts/test manual` sets `DFS_BIN_DIR` (a debug build) and `DFS_WHEELS`."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from machines import HERE, STEP_SECONDS, Network

ARTIFACTS = ["dfs", "dfs-fuse", "dfs-server", "libdfs_pfs.so", "libdfs_pfs.a", "lib_dfs.so"]


@pytest.fixture(scope="session")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory that every machine sees as /run/manual."""
    directory = tmp_path_factory.mktemp("shared")
    directory.chmod(0o755)
    for name in "artifacts", "bin", "log":
        (directory / name).mkdir()
    for name in ARTIFACTS:
        # Each machine keeps its installation in memory, and symbols are most of the size.
        source, copy = Path(os.environ["DFS_BIN_DIR"], name), directory / "artifacts" / name
        strip = ["strip", "--strip-unneeded", "-o", str(copy), str(source)]
        subprocess.run(strip, check=True, timeout=STEP_SECONDS)
    shutil.copy(HERE / "cargo.py", directory / "bin/cargo")
    shutil.copytree(os.environ["DFS_WHEELS"], directory / "wheels")
    return directory


@pytest.fixture
def network(tmp_path: Path, shared: Path) -> Iterator[Network]:
    """Provide an empty network, and switch off its machines after the test."""
    network = Network(tmp_path.resolve(), shared)
    yield network
    network.switch_off()
    shutil.rmtree(tmp_path)
