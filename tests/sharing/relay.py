"""A link with latency and limited bandwidth, made of a TCP relay between two network namespaces.

Both namespaces have the servers' address on their loopback interface, and no route joins them, so
no byte can bypass the relay. All connections share the bandwidth of each direction. The link has
no packet loss, no congestion control and no delay for the TCP handshake.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from network import ROUTER, shell
from systems import BenchError

CHUNK_BYTES = 128 << 10
# The relay accepts data this long before it can send it, like the queue of a router.
QUEUE_S = 0.005
# Without a fixed size, the kernel would grow the relay's buffers into a queue of many megabytes.
RECEIVE_BUFFER_BYTES = 256 << 10
# How far a connection may run ahead of a slow receiver, in addition to the bytes in transit.
BACKLOG_BYTES = 4 << 20
# The far side sends as many bytes to a connection on this port as each line requests.
STREAM_PORT = 7000
QUIET_TIMEOUT_S = 10
# Indexes of the 64-bit values that the benchmark and the relay share.
UP, DOWN, UNLIMITED = range(3)
STATE_BYTES = 3 * 8


class Link:
    """The benchmark's handle on the relay process."""

    def __init__(self, rtt_s: float, bytes_per_s: float) -> None:
        self.rtt_s, self.bytes_per_s = rtt_s, bytes_per_s
        self.state_fd = os.memfd_create("link")
        os.ftruncate(self.state_fd, STATE_BYTES)
        self.state = memoryview(mmap.mmap(self.state_fd, STATE_BYTES)).cast("q")

    def connect(self, stack: contextlib.ExitStack, host: int, ports: Iterable[int]) -> None:
        """Forward the ports from this namespace to that of the process `host`."""
        for namespace in (None, host):
            shell(f"ip link set lo up; ip address add {ROUTER} dev lo", namespace)
        # A socket stays in the namespace in which it was created.
        listeners = [socket.create_server((ROUTER, port)) for port in {STREAM_PORT, *ports}]
        fds = [self.state_fd, *(stack.enter_context(each).fileno() for each in listeners)]
        command = ["nsenter", f"--net=/proc/{host}/ns/net", sys.executable, "-B", __file__]
        arguments = map(str, [self.rtt_s / 2, self.bytes_per_s, *fds])
        relay = stack.enter_context(subprocess.Popen([*command, *arguments], pass_fds=fds))
        stack.callback(relay.kill)

    def bytes_moved(self) -> int:
        """Return the bytes delivered so far, in both directions."""
        return self.state[UP] + self.state[DOWN]

    @contextlib.contextmanager
    def unlimited(self) -> Iterator[None]:
        """Suspend the latency and the bandwidth limit, for work that is not timed."""
        self.state[UNLIMITED] = 1
        try:
            yield
        finally:
            self.state[UNLIMITED] = 0

    def wait_until_quiet(self) -> None:
        """Wait for background transfers, such as read-ahead, to end."""
        deadline = time.monotonic() + QUIET_TIMEOUT_S
        while time.monotonic() < deadline:
            before = self.bytes_moved()
            time.sleep(0.02 + 2 * self.rtt_s)
            if self.bytes_moved() - before < 4096:
                return

    def stream_seconds(self, size: int) -> float:
        """Return the time from the request for a plain stream until its last byte."""
        buffer, received = bytearray(1 << 20), 0
        with socket.create_connection((ROUTER, STREAM_PORT), timeout=30 + self.rtt_s) as source:
            # The first exchange includes the setup of the relayed connection.
            source.sendall(b"1\n")
            source.recv(1)
            started = time.monotonic()
            source.sendall(b"%d\n" % size)
            while received < size:
                if not (count := source.recv_into(buffer)):
                    raise BenchError(f"the plain stream ended after {received} of {size} bytes")
                received += count
            return time.monotonic() - started


class Direction:
    """The schedule and the byte counter that all connections share in one direction."""

    def __init__(self, state: memoryview, index: int, delay_s: float, bytes_per_s: float) -> None:
        self.state, self.index, self.delay_s, self.bytes_per_s = state, index, delay_s, bytes_per_s
        self.lock, self.busy_until = threading.Lock(), 0.0

    def reserve(self, size: int) -> float:
        """Return the time at which a chunk that is sent now arrives."""
        if self.state[UNLIMITED]:
            return 0
        with self.lock:
            self.busy_until = max(self.busy_until, time.monotonic()) + size / self.bytes_per_s
            return self.busy_until + self.delay_s

    def count(self, size: int) -> None:
        """Record a delivery."""
        with self.lock:
            self.state[self.index] += size


class Pipe:
    """One direction of one connection. An empty chunk marks the end of the stream."""

    def __init__(self, source: socket.socket, sink: socket.socket, direction: Direction) -> None:
        self.source, self.sink, self.direction = source, sink, direction
        self.chunks: deque[tuple[float, bytes]] = deque()
        self.room = BACKLOG_BYTES + int(direction.bytes_per_s * (direction.delay_s + QUEUE_S))
        self.changed = threading.Condition()

    def receive(self) -> None:
        """Queue the source's data no faster than the link carries it."""
        while True:
            try:
                data = self.source.recv(CHUNK_BYTES)
            except OSError:
                data = b""
            arrival = self.direction.reserve(len(data))
            with self.changed:
                self.chunks.append((arrival, data))
                self.room -= len(data)
                self.changed.notify()
                if not data:
                    return
                self.changed.wait_for(lambda: self.room > 0)
            sleep_until(arrival - self.direction.delay_s - QUEUE_S)

    def deliver(self) -> None:
        """Send each chunk at its arrival time."""
        while True:
            with self.changed:
                self.changed.wait_for(lambda: self.chunks)
                arrival, data = self.chunks.popleft()
                self.room += len(data)
                self.changed.notify()
            sleep_until(arrival)
            if not data:
                return shut_down(self.sink, socket.SHUT_WR)
            self.direction.count(len(data))
            try:
                self.sink.sendall(data)
            except OSError:
                shut_down(self.source, socket.SHUT_RDWR)


def sleep_until(moment: float) -> None:
    if (seconds := moment - time.monotonic()) > 0:
        time.sleep(seconds)


def shut_down(connection: socket.socket, how: int) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(how)


def start_thread(target: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=arguments)
    thread.start()
    return thread


def forward(client: socket.socket, up: Direction, down: Direction) -> None:
    """Relay a connection to the same address in this namespace, until both directions end."""
    with client, socket.socket() as server:
        for end in (client, server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        if server.connect_ex(client.getsockname()):
            return
        pipes = (Pipe(client, server, up), Pipe(server, client, down))
        for thread in [start_thread(half) for p in pipes for half in (p.receive, p.deliver)]:
            thread.join()


def accept_all(listener: socket.socket, up: Direction, down: Direction) -> None:
    while True:
        start_thread(forward, listener.accept()[0], up, down)


def main() -> None:
    """Run the relay and the source of plain streams, in the servers' namespace."""
    delay_s, bytes_per_s = map(float, sys.argv[1:3])
    state_fd, *listener_fds = map(int, sys.argv[3:])
    state = memoryview(mmap.mmap(state_fd, STATE_BYTES)).cast("q")
    up, down = (Direction(state, index, delay_s, bytes_per_s) for index in (UP, DOWN))
    streams, zeros = socket.create_server((ROUTER, STREAM_PORT)), bytes(CHUNK_BYTES)
    for fd in listener_fds:
        start_thread(accept_all, socket.socket(fileno=fd), up, down)
    while True:
        with streams.accept()[0] as peer, peer.makefile("rb") as requests:
            for line in requests:
                for left in range(int(line), 0, -CHUNK_BYTES):
                    peer.sendall(zeros[:left])


if __name__ == "__main__":
    main()
