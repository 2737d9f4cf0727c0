"""Fixtures: a test server in a temporary directory, unique paths and random seeds."""

import os
import subprocess
import tempfile
from pathlib import Path

import pytest
from support import free_address

from dfs import _dfs

PROGRAMS = Path(os.environ["DFS_BIN_DIR"])


@pytest.fixture(scope="session", autouse=True)
def server():
    """Serve until all tests are over; its address is in DFS_SERVER, as for a user."""
    address, metrics = free_address(), free_address()
    with tempfile.TemporaryDirectory() as directory:
        os.environ.update(DFS_SERVER=address, DFS_CACHE=f"{directory}/cache", DFS_TEST_METRICS=metrics)
        command = [PROGRAMS / "dfs-server", "--data", f"{directory}/data", "--listen", address]
        command += ["--metrics-listen", metrics]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert address in process.stdout.readline()
        yield address
        # A live session keeps writing to its cache, and recreates it while it is being removed.
        _dfs.end_sessions()
        process.terminate()
        process.wait(timeout=60)


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """Return a path at the server that no other test uses."""
    return f"/{request.node.name}"


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run each test that takes a `seed` with fixed seeds, and with DFS_SEED if that is set.

    The seed is a part of the test's name, so that a failure shows it.
    """
    if "seed" in metafunc.fixturenames:
        chosen = os.environ.get("DFS_SEED")
        fixed = range(int(os.environ.get("DFS_PYTHON_SEEDS", "12")))
        metafunc.parametrize("seed", sorted({*fixed, int(chosen)}) if chosen else fixed)
