"""Network namespaces for benchmarks, and a link with latency between two of them."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

# The address that `connect_router` gives the router.
ROUTER = "10.77.0.254"


def shell(script: str, namespace_of: int | None = None) -> None:
    """Run a script, optionally in the network namespace of another process."""
    enter = ["nsenter", f"--net=/proc/{namespace_of}/ns/net"] if namespace_of else []
    subprocess.run([*enter, "sh", "-ec", script], check=True)


@contextlib.contextmanager
def running(*command: str) -> Iterator[subprocess.Popen[bytes]]:
    process = subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def new_host(stack: contextlib.ExitStack) -> int:
    """Create a network namespace, and return the ID of a process in it."""
    holder = stack.enter_context(
        running("unshare", "--net", "sh", "-c", "ip link set lo up; echo; exec cat")
    )
    assert holder.stdout is not None
    holder.stdout.readline()
    return holder.pid


def connect_router(stack: contextlib.ExitStack, work: Path, router: int, delay_ms: int) -> None:
    """Link this namespace to the router. The delay is added in user space, so it needs no netem."""
    if delay_ms:
        for side in ("near", "far"):
            stack.enter_context(running("vde_switch", "-s", str(work / side), "-t", side))
            shell(f"timeout 10 sh -c 'until [ -S {work / side}/ctl ]; do sleep 0.1; done'")
        stack.enter_context(
            running("wirefilter", "-v", f"{work}/near:{work}/far", "-d", str(delay_ms))
        )
    else:
        shell("ip link add near type veth peer name far")
    shell(f"ip link set far netns {router}; ip address add 10.77.0.100 peer {ROUTER} dev near")
    shell(f"ip link set lo up; ip link set near up; ip route add default via {ROUTER}")
    shell(f"ip address add {ROUTER} peer 10.77.0.100 dev far; ip link set far up", router)
    shell("echo 1 > /proc/sys/net/ipv4/ip_forward", router)
