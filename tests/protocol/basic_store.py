"""A third-party file store that follows the comments in content.proto and cluster.proto.

It implements only the basic calls, treats objects and files alike, and reports both quantities as
zero. It keeps its replicas in memory.
"""

import errno
import threading
from collections.abc import Iterator
from typing import Any

import crc32c
import grpc

from wire import TIMEOUT_S, RefusedError, messages, names_at, ok, pb, pieces, read, serve, store_at

HEARTBEAT_S = 15.0


def refused(code: int, text: str, **more: int) -> RefusedError:
    """Return a failure to raise."""
    return RefusedError(pb.Fail(code=code, text=text, **more))


def name_of(message: Any) -> str:
    """Return the name in an `ObjectHeader` or a `ReadObjectReq`."""
    return message.path or f"{message.name.ino}.{message.name.born}.{message.name.n}"


def age(copy: Any) -> tuple[int, bool]:
    """Return the rank of a `Copy` among those of its name."""
    return copy.born, copy.tombstone


class BasicStore(pb.FileStoreServicer):  # type: ignore[misc]
    """The store. It serves immediately, and becomes a member with `join` or `register`."""

    def __init__(self, leader: str) -> None:
        self.names = names_at(leader)
        self.lock, self.stopped = threading.RLock(), threading.Event()
        self.held: dict[str, tuple[Any, bytes]] = {}
        self.identity: Any = None
        self.minver = self.registrations = self.heartbeats = self.reads = 0
        self.server, self.address = serve(pb.add_FileStoreServicer_to_server, self)
        self.info = pb.StoreInfo(address=self.address)

    def join(self, heartbeat_s: float = HEARTBEAT_S) -> None:
        """Register, and send heartbeats until the store stops."""
        self.register()
        self.beats = threading.Thread(target=self.beat, args=[heartbeat_s], daemon=True)
        self.beats.start()

    def stop_heartbeats(self) -> None:
        """Stop the heartbeats of `join`, and wait until the last reply has been applied."""
        self.stopped.set()
        self.beats.join()

    def stop(self) -> None:
        """Stop serving and sending heartbeats."""
        self.stopped.set()
        self.server.stop(0).wait()

    def register(self) -> None:
        """Report all replicas and tombstones."""
        with self.lock:
            copies = [copy for copy, _ in self.held.values()]
        request = pb.RegisterReq(store=self.info, copies=copies, identity=self.identity)
        call = self.names.RegisterFilesAndTombstones
        self.obey(ok(call(iter([request]), timeout=TIMEOUT_S, wait_for_ready=True)))
        self.registrations += 1

    def beat(self, interval_s: float) -> None:
        """Send heartbeats."""
        while not self.stopped.wait(interval_s):
            try:
                reply = ok(self.names.HeartBeat(pb.HeartBeatReq(store=self.info), timeout=5))
                self.obey(reply)
                self.heartbeats += 1
                if not reply.registered:
                    self.register()
            except (grpc.RpcError, RefusedError):
                continue

    def obey(self, reply: Any) -> None:
        """Apply the identity and `minver` of a name server's reply."""
        if self.identity is not None and self.identity.id != reply.identity.id:
            raise refused(pb.ERROR_CODE_ERRNO, "another file system", errno=errno.EINVAL)
        with self.lock:
            self.identity, self.minver = reply.identity, max(self.minver, reply.minver)
            current = (item for item in self.held.items() if item[1][0].version >= self.minver)
            self.held = dict(current)

    def keep(self, name: str, version: int, data: bytes = b"", **fields: Any) -> Any:
        """Store a replica or tombstone without reporting it, and return its `Copy`."""
        born = version if name.startswith("/") else 0
        copy = pb.Copy(
            **{"name": name, "version": version, "len": len(data), "born": born} | fields
        )
        with self.lock:
            if version < self.minver or (name in self.held and age(self.held[name][0]) > age(copy)):
                raise refused(pb.ERROR_CODE_STALE_VERSION, f"{name} is obsolete")
            self.held[name] = copy, data
        return copy

    def report(self, copy: Any, is_new: bool = False) -> None:
        """Report one replica or tombstone."""
        request = pb.AddCopyReq(store=self.address, copy=copy, is_new=is_new)
        ok(self.names.AddFileOrTombstone(request, timeout=TIMEOUT_S, wait_for_ready=True))

    def live(self, name: str) -> tuple[Any, bytes] | None:
        """Return a replica, unless it is missing or deleted."""
        held = self.held.get(name)
        return held if held and not held[0].tombstone else None

    def forward(self, header: Any, data: bytes) -> None:
        """Write to the rest of the chain."""
        onward = pb.ObjectHeader()
        onward.CopyFrom(header)
        del onward.chain[0]
        onward.passed_on, store = True, store_at(header.chain[0])
        try:
            ok(store.Create(messages(onward, data), timeout=TIMEOUT_S))
        except (grpc.RpcError, RefusedError) as error:
            place = error.fail.place if isinstance(error, RefusedError) else 0
            raise refused(pb.ERROR_CODE_RETRY, str(error), place=max(place, 1) + 1) from error

    def Create(self, requests: Iterator[Any], context: Any) -> Any:
        """See content.proto."""
        stream = list(requests)
        header, data = stream[0].header, b"".join(message.data for message in stream)
        try:
            if any(one.crc not in (0, crc32c.crc32c(one.data)) for one in stream):
                raise refused(pb.ERROR_CODE_BAD_CHECKSUM, "corrupt data")
            if header.len not in (0, len(data)) or not context.is_active():
                raise refused(pb.ERROR_CODE_ERRNO, "interrupted", errno=errno.EINVAL)
            if header.chain:
                self.forward(header, data)
            copy = self.keep(name_of(header), header.version, data)
            self.report(copy, is_new=bool(header.path) and not header.passed_on)
        except RefusedError as error:
            return pb.CreateObjectRep(fail=error.fail)
        return pb.CreateObjectRep()

    def Read(self, request: Any, context: Any) -> Iterator[Any]:
        """See content.proto."""
        held = self.live(name_of(request))
        if not held:
            fail = pb.Fail(code=pb.ERROR_CODE_ERRNO, errno=errno.ENOENT, text="no such replica")
            yield pb.ReadObjectRep(fail=fail)
            return
        (copy, data), self.reads = held, self.reads + 1
        if request.path:
            header = pb.CopyHeader(version=copy.born or copy.version, len=copy.len)
            yield pb.ReadObjectRep(header=header)
        wanted = data[request.off :][: request.len or None]
        yield from (pb.ReadObjectRep(**piece) for piece in pieces(wanted))

    def Delete(self, request: Any, context: Any) -> Any:
        """See content.proto."""
        if request.unused:
            with self.lock:
                for name in request.unused:
                    self.held.pop(name, None)
            return pb.DeleteCopyRep(removed=True)
        held = self.live(request.name)
        version = request.version or (held[0].version if held else max(self.minver, 1))
        try:
            born = request.born or version
            self.report(self.keep(request.name, version, tombstone=True, born=born))
        except RefusedError as error:
            return pb.DeleteCopyRep(fail=error.fail)
        return pb.DeleteCopyRep(removed=bool(held))

    def ListFilesAndTombstones(self, request: Any, context: Any) -> Iterator[Any]:
        """See content.proto."""
        with self.lock:
            names = [name for name in request.names or self.held if name in self.held]
            page = pb.ListCopiesRep(copies=[self.held[name][0] for name in names])
        yield page

    def CopyFile(self, request: Any, context: Any) -> Any:
        """See content.proto."""
        try:
            version, data = read(getattr(request, "from"), request.name, replica=True)
            born = version if request.name.startswith("/") else 0
            self.report(self.keep(request.name, max(version, request.version), data, born=born))
        except RefusedError as error:
            return pb.CopyFileRep(fail=error.fail)
        return pb.CopyFileRep()

    def BumpVersion(self, request: Any, context: Any) -> Any:
        """See content.proto."""
        reply = pb.BumpVersionRep()
        with self.lock:
            for wanted in request.copies:
                has = (self.live(wanted.name) or [None])[0]
                if (
                    has is None
                    or has.version < wanted.version
                    or wanted.len not in (0, has.len)
                    or wanted.born not in (0, has.born)
                ):
                    reply.unchanged.append(wanted.name)
                    continue
                reply.names.append(wanted.name)
                if has.version >= request.version:
                    reply.unchanged.append(wanted.name)
                has.version = max(has.version, request.version)
        return reply
