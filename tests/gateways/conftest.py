"""Fixtures. `scripts/test gateways` sets `DFS_BIN_DIR` and `DFS_GUEST_KERNEL` (kernel.sh)."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from machines import STEP_SECONDS, Network

pytest.register_assert_rewrite("office")

from office import Office  # noqa: E402


@pytest.fixture(scope="session")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory that every machine sees as /run/manual."""
    directory = tmp_path_factory.mktemp("shared")
    directory.chmod(0o755)
    for name in "artifacts", "log":
        (directory / name).mkdir()
    for name in "dfs", "dfs-fuse", "dfs-server":
        # Each machine keeps its installation in memory, and symbols are most of the size.
        source, copy = Path(os.environ["DFS_BIN_DIR"], name), directory / "artifacts" / name
        strip = ["strip", "--strip-unneeded", "-o", str(copy), str(source)]
        subprocess.run(strip, check=True, timeout=STEP_SECONDS)
    shutil.copytree(os.environ["DFS_GUEST_KERNEL"], directory / "kernel")
    return directory


@pytest.fixture
def office(tmp_path: Path, shared: Path) -> Iterator[Office]:
    """Provide a server and a prepared gateway, and switch off all machines after the test."""
    network = Network(tmp_path.resolve(), shared)
    try:
        yield Office(network)
    finally:
        network.switch_off()
    shutil.rmtree(tmp_path)
