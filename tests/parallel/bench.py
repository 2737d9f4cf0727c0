#!/usr/bin/env python3
"""Benchmarks of parallel I/O. They print figures and never fail because of a timing."""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import multiprocessing
import os
import statistics
import sys
import tempfile
import time
from multiprocessing.synchronize import Barrier
from pathlib import Path

from network import ROUTER, connect_router, new_host, running, shell

MIB = 1 << 20
STORES = 4
NAME_SERVER = f"{ROUTER}:7440"
READ_WRITE = 2
# Bytes per write, and per mount.
WORKLOADS = [(4096, 32 * MIB), (65536, 64 * MIB), (MIB, 64 * MIB)]


def start_cluster(stack: contextlib.ExitStack, work: Path, args: argparse.Namespace) -> None:
    """Start a name server on the router, and each store on a host with a capped link."""
    router = new_host(stack)
    connect_router(stack, work, router, args.delay)

    def serve(host: int, name: str, *flags: str) -> None:
        server = (str(args.programs / "dfs-server"), "--data", str(work / name), *flags)
        server += ("--no-authentication",)
        stack.enter_context(running("nsenter", f"--net=/proc/{host}/ns/net", *server))

    serve(
        router,
        "names",
        "--role=name",
        f"--listen={NAME_SERVER}",
        f"--num-file-servers={STORES}",
        "--replicas=1",
    )
    for number in range(1, STORES + 1):
        host, address = new_host(stack), f"10.77.0.{number}"
        cap = f"root tbf rate {args.rate}mbit burst 64k latency 50ms"
        link = f"store{number}"
        shell(
            f"ip link add {link} type veth peer name up0 netns {host}; ip link set {link} up",
            router,
        )
        shell(
            f"ip address add {ROUTER} peer {address} dev {link}; tc qdisc add dev {link} {cap}",
            router,
        )
        shell(f"ip address add {address} peer {ROUTER} dev up0; ip link set up0 up", host)
        shell(f"ip route add default via {ROUTER}; tc qdisc add dev up0 {cap}", host)
        serve(
            host, link, "--role=store", f"--listen={address}:7440", f"--name-server={NAME_SERVER}"
        )


def connect(programs: Path) -> ctypes.CDLL:
    pfs = ctypes.CDLL(str(programs / "libdfs_pfs.so"), use_errno=True)
    for call in (pfs.pfs_read, pfs.pfs_write):
        call.argtypes = [ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_long]
    deadline = time.monotonic() + 60
    while pfs.pfs_initialize() < 0:
        if time.monotonic() > deadline:
            sys.exit(f"cannot connect to the cluster: {os.strerror(ctypes.get_errno())}")
        time.sleep(0.2)
    return pfs


def transfer(pfs: ctypes.CDLL, name: bytes, width: int, data: bytes) -> tuple[float, float]:
    """Write a file with one call and read it with another. Return both rates in MiB/s."""
    found = ctypes.create_string_buffer(len(data))
    if pfs.pfs_create(name, width) != 0:
        sys.exit(f"cannot create a file: {os.strerror(ctypes.get_errno())}")
    rates = []
    for call, buffer in ((pfs.pfs_write, data), (pfs.pfs_read, found)):
        # Closing the descriptor drops the cached data.
        descriptor, started = pfs.pfs_open(name, READ_WRITE), time.monotonic()
        if call(descriptor, buffer, len(data), 0) != len(data) or pfs.pfs_close(descriptor) != 0:
            sys.exit(f"the transfer failed: {os.strerror(ctypes.get_errno())}")
        rates.append(len(data) / MIB / (time.monotonic() - started))
    if found.raw != data:
        sys.exit("the file differs from what was written")
    return rates[0], rates[1]


def stripes(args: argparse.Namespace) -> None:
    """Compare width 4 with width 1 through pfs_*, with each store's link capped. Requires root."""
    if os.environ.get("DFS_BENCH_ISOLATED") != "1":
        isolated = ["unshare", "--net", sys.executable, *sys.argv]
        os.execvpe("unshare", isolated, {**os.environ, "DFS_BENCH_ISOLATED": "1"})
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        start_cluster(stack, Path(work), args)
        os.environ.update(DFS_SERVER=NAME_SERVER, DFS_CACHE=f"{work}/cache")
        pfs, data = connect(args.programs), os.urandom(64 * MIB)
        samples: dict[int, list[tuple[float, float]]] = {1: [], STORES: []}
        for run in range(args.runs):
            for width, rates in samples.items():
                rates.append(transfer(pfs, f"{run}-{width}".encode(), width, data))
    for index, action in enumerate(("write", "read")):
        narrow, wide = (
            statistics.median(rates[index] for rates in of_width) for of_width in samples.values()
        )
        both = f"width 1: {narrow:.1f} MiB/s  width {STORES}: {wide:.1f} MiB/s"
        print(f"{action:5}  {both}  {wide / narrow:.2f}x")


def write_part(path: Path, index: int, workload: tuple[int, int], barrier: Barrier) -> None:
    size, part = workload
    descriptor, block = os.open(path, os.O_WRONLY), bytes([index + 1]) * size
    barrier.wait(60)
    for offset in range(index * part, (index + 1) * part, size):
        os.pwrite(descriptor, block, offset)
    os.fsync(descriptor)
    os.close(descriptor)


def write_together(mounts: list[Path], workload: tuple[int, int]) -> float:
    """Let each mount write its part of a new file. Return the writes per second of all together."""
    (size, part), name = workload, f"parallel-{time.time_ns()}"
    (mounts[0] / name).touch()
    barrier = multiprocessing.Barrier(len(mounts) + 1)
    jobs = [(mount / name, index, workload, barrier) for index, mount in enumerate(mounts)]
    processes = [multiprocessing.Process(target=write_part, args=job) for job in jobs]
    for process in processes:
        process.start()
    barrier.wait(60)
    started = time.monotonic()
    for process in processes:
        process.join()
    seconds = time.monotonic() - started
    expected = b"".join(bytes([index + 1]) * part for index in range(len(mounts)))
    if (
        any(process.exitcode for process in processes)
        or (mounts[0] / name).read_bytes() != expected
    ):
        sys.exit(f"{mounts[0] / name} differs from what was written")
    (mounts[0] / name).unlink()
    return len(mounts) * part / size / seconds


def writers(args: argparse.Namespace) -> None:
    """Let several mounts of each file system write disjoint parts of one file, and fsync it."""
    sides = {
        label: list(map(Path, mounts.split(",")))
        for label, mounts in (side.split("=", 1) for side in args.sides)
    }
    for size, part in WORKLOADS:
        workload = (size, part // args.divide)
        runs = [
            [write_together(mounts, workload) for mounts in sides.values()]
            for _ in range(args.runs)
        ]
        columns = (
            f"{label}: {statistics.median(rates):,.0f}/s ({min(rates):,.0f} to {max(rates):,.0f})"
            for label, *rates in zip(sides, *runs, strict=True)
        )
        print(f"{workload[0] // 1024:5} KiB", *columns, sep="  ", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--runs", type=int, default=3, help="alternating runs; the median is shown (default: 3)"
    )
    commands = parser.add_subparsers(required=True)
    command = commands.add_parser("stripes", help=stripes.__doc__)
    command.add_argument("programs", type=Path, help="directory with dfs-server and libdfs_pfs.so")
    command.add_argument(
        "--rate", type=int, default=50, help="Mbit/s of each store's link (default: 50)"
    )
    command.add_argument(
        "--delay", type=int, default=1, help="one-way delay in ms; needs vde2 (default: 1)"
    )
    command.set_defaults(run=stripes)
    command = commands.add_parser("writers", help=writers.__doc__)
    command.add_argument(
        "sides", nargs="+", metavar="LABEL=DIR,DIR...", help="the mounts of one file system"
    )
    command.add_argument(
        "--divide", type=int, choices=(1, 2, 4, 8, 16), default=1, help="write less"
    )
    command.set_defaults(run=writers)
    args = parser.parse_args()
    args.run(args)


if __name__ == "__main__":
    main()
