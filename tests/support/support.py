"""Waiting and free ports, for the Python suites that start servers."""

import contextlib
import fcntl
import os
import random
import socket
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

TIMEOUT_S = 60
# Below the ephemeral range, so that no outgoing connection takes the port of a stopped server.
PORTS = range(15_000, 32_000)


def until(
    what: str,
    condition: Callable[[], object],
    tolerated: tuple[type[Exception], ...] = (OSError,),
) -> None:
    """Wait for a condition. A tolerated error, by default a failed connection, counts as false."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        with contextlib.suppress(*tolerated):
            if condition():
                return
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


def free_port() -> int:
    """Return a loopback port that nothing listens on, and that no other test receives."""
    while True:
        port = _next_port()
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def _next_port() -> int:
    """Advance the counter that is shared with tests/fixtures/src/ports.rs."""
    path = Path(tempfile.gettempdir(), f"dfs-test-ports-{os.getuid()}")
    path.touch()
    with path.open("r+b") as counter:
        fcntl.flock(counter, fcntl.LOCK_EX)
        stored = counter.read(4)
        index = int.from_bytes(stored, "little") if stored else random.randrange(len(PORTS))
        counter.seek(0)
        counter.write(((index + 1) % len(PORTS)).to_bytes(4, "little"))
    return PORTS[index]


def free_address() -> str:
    """Return a loopback address that nothing listens on."""
    return f"127.0.0.1:{free_port()}"
