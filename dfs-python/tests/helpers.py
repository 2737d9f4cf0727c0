"""Helpers for running subprocesses and for comparing the outcomes of two implementations."""

import http.client
import io
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

# Seconds after which a test gives up.
DEADLINE = 60


@contextmanager
def program(code: str, **environment: str) -> Iterator[subprocess.Popen[str]]:
    """Run Python code that has `dfs` imported, and kill it if it outlives the block."""
    command = [sys.executable, "-u", "-c", f"import dfs, os, signal, sys\n{code}"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=os.environ | environment) as child:
        try:
            yield child
        finally:
            child.kill()


def next_line(child: subprocess.Popen[str]) -> str:
    assert child.stdout is not None
    return str(child.stdout.readline()).strip()


def run(code: str, **environment: str) -> str:
    """Run Python code to its successful end and return its output."""
    with program(code, **environment) as child:
        output, _ = child.communicate(timeout=DEADLINE)
        assert child.returncode == 0
        return output.strip()


def command(*arguments: str) -> str:
    """Run the `dfs` command and return its output."""
    path = os.path.join(os.environ["DFS_BIN_DIR"], "dfs")
    return subprocess.run([path, *arguments], stdout=subprocess.PIPE, text=True, check=True).stdout


def requests() -> int:
    """Return how many requests the server has received."""
    with closing(http.client.HTTPConnection(os.environ["DFS_TEST_METRICS"], timeout=DEADLINE)) as metrics:
        metrics.request("GET", "/metrics")
        lines = metrics.getresponse().read().decode().splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith("dfs_rpc_total"))


def wait_until(condition: Callable[[], bool]) -> None:
    end = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.02)


def outcome(call: Callable[..., Any], *arguments: Any, **options: Any) -> tuple[str, Any]:
    """Return the result of a call, or the type and `errno` of its exception."""
    try:
        return "returned", call(*arguments, **options)
    except io.UnsupportedOperation:
        return "UnsupportedOperation", None
    except Exception as error:
        return type(error).__name__, getattr(error, "errno", None)
