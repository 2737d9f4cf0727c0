"""Commands and services in the guest of scripts/containers."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

# Importing this module anywhere else must not lead to a kubelet on a real machine.
if not Path(__file__).resolve().is_relative_to("/opt/checks"):
    raise SystemExit("this runs only in the guest of scripts/containers")

# The emulated machine is slow, and the kubelet waits for up to five minutes between attempts.
DEADLINE_S = 720
POLL_S = 2


def attempt(command: str) -> tuple[int, str]:
    """Run a shell command, and return its exit status with its output and error messages."""
    result = subprocess.run(
        ["/bin/bash", "-ec", command],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    return result.returncode, result.stdout.strip()


def run(command: str) -> str:
    """Return the output of a command that must succeed."""
    status, output = attempt(command)
    assert status == 0, f"{command}: exit status {status}: {output}"
    return output


def fails(command: str, message: str) -> None:
    """Run a command that must fail with this message."""
    status, output = attempt(command)
    assert status != 0, f"{command}: succeeded: {output}"
    assert message in output, f"{command}: {output}"


def eventually(condition: Callable[[], object]) -> None:
    """Wait until a condition holds."""
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline, f"still false after {DEADLINE_S} s"
        time.sleep(POLL_S)


def start(unit: str, command: str) -> None:
    """Start a command as a service, whose output goes to the journal."""
    run(f"systemd-run --collect --same-dir --unit {unit} {command}")
