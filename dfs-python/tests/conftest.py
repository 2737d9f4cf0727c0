"""Fixtures: a test server in a temporary directory, unique paths and random seeds."""

import os
import random
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from dfs import _dfs

PROGRAMS = Path(os.environ["DFS_BIN_DIR"])


@pytest.fixture(scope="session", autouse=True)
def server():
    """Serve until all tests are over; its address is in DFS_SERVER, as for a user."""
    with socket.create_server(("127.0.0.1", 0)) as free, socket.create_server(("127.0.0.1", 0)) as second:
        address, metrics = (f"127.0.0.1:{one.getsockname()[1]}" for one in (free, second))
    with tempfile.TemporaryDirectory() as folder:
        os.environ.update(DFS_SERVER=address, DFS_CACHE=f"{folder}/cache", DFS_TEST_METRICS=metrics)
        command = [PROGRAMS / "dfs-server", "--data", f"{folder}/data", "--listen", address]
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
    """Run each test that takes a `seed` with fixed seeds and a new one, or only with DFS_SEED.

    The seed is a part of the test's name, so that a failure shows it.
    """
    if "seed" in metafunc.fixturenames:
        chosen = os.environ.get("DFS_SEED")
        fixed = range(int(os.environ.get("DFS_PYTHON_SEEDS", "12")))
        metafunc.parametrize("seed", [int(chosen)] if chosen else [*fixed, random.randrange(2**32, 2**33)])
