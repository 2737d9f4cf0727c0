"""Waiting and free ports, for the Python suites that start servers."""

import contextlib
import random
import socket
import time
from collections.abc import Callable

TIMEOUT_S = 60
# Below the ephemeral range, so that no outgoing connection takes the port of a stopped server.
PORTS = iter(random.sample(range(10_000, 20_000), 10_000))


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
    """Return a loopback port that nothing listens on."""
    while True:
        port = next(PORTS)
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def free_address() -> str:
    """Return a loopback address that nothing listens on."""
    return f"127.0.0.1:{free_port()}"
