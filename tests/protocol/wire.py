"""A gRPC client that is generated from the .proto files and shares no code with dfs."""

import importlib
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import crc32c
import grpc
from grpc_tools import protoc

PIECE_BYTES = 1 << 20
TIMEOUT_S = 60
OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", 16 << 20),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 100),
    ("grpc.use_local_subchannel_pool", 1),
]


def generate() -> Any:
    """Compile the files that a store needs, and return all their names in one namespace."""
    root, files = Path(__file__).parents[2] / "proto", ["common", "content", "cluster"]
    with tempfile.TemporaryDirectory() as out:
        arguments = ["protoc", f"-I{root}", f"--python_out={out}", f"--grpc_python_out={out}"]
        assert protoc.main([*arguments, *(f"dfs/v1/{name}.proto" for name in files)]) == 0
        sys.path.insert(0, out)
        names = [f"dfs.v1.{name}_pb2{end}" for name in files for end in ("", "_grpc")]
        modules = [vars(importlib.import_module(name)) for name in names]
        sys.path.remove(out)
    return SimpleNamespace(**{key: value for module in modules for key, value in module.items()})


pb = generate()


class RefusedError(Exception):
    """A reply with `fail` set."""

    def __init__(self, fail: Any) -> None:
        super().__init__(f"{pb.ErrorCode.Name(fail.code)}: {fail.text}")
        self.fail = fail


def ok(reply: Any) -> Any:
    """Return a reply, or raise its failure."""
    if reply.HasField("fail"):
        raise RefusedError(reply.fail)
    return reply


def names_at(address: str) -> Any:
    """Return a client of a name server."""
    return pb.NameServerStub(grpc.insecure_channel(address, OPTIONS))


def store_at(address: str) -> Any:
    """Return a client of a file store."""
    return pb.FileStoreStub(grpc.insecure_channel(address, OPTIONS))


def serve(register: Any, servicer: object, address: str = "127.0.0.1:0") -> tuple[Any, str]:
    """Start a server, and return it with its address."""
    server = grpc.server(ThreadPoolExecutor(16), options=OPTIONS)
    register(servicer, server)
    port = server.add_insecure_port(address)
    server.start()
    return server, f"127.0.0.1:{port}"


def pieces(data: bytes) -> Iterator[dict[str, Any]]:
    """Yield the fields `data` and `crc` of each message of a stream."""
    for off in range(0, len(data), PIECE_BYTES):
        piece = data[off : off + PIECE_BYTES]
        yield {"data": piece, "crc": crc32c.crc32c(piece)}


def messages(header: Any, data: bytes) -> Iterator[Any]:
    """Yield the stream of a `Create`."""
    yield pb.CreateObjectReq(header=header)
    yield from (pb.CreateObjectReq(**piece) for piece in pieces(data))


def create(stores: Sequence[str], path: str, version: int, data: bytes, **more: Any) -> None:
    """Write a file along a chain of stores."""
    header = pb.ObjectHeader(path=path, version=version, chain=stores[1:], **more)
    store = store_at(stores[0])
    ok(store.Create(messages(header, data), timeout=TIMEOUT_S, wait_for_ready=True))


def read(store: str, name: str, replica: bool = False) -> tuple[int, bytes]:
    """Return the version and the bytes of a file or object."""
    request, client = pb.ReadObjectReq(path=name, replica=replica), store_at(store)
    replies = [ok(reply) for reply in client.Read(request, timeout=TIMEOUT_S)]
    assert all(crc32c.crc32c(reply.data) == reply.crc for reply in replies)
    data = b"".join(reply.data for reply in replies)
    assert len(data) == replies[0].header.len
    return replies[0].header.version, data


def listed(store: str, names: Iterable[str] = ()) -> dict[str, Any]:
    """Return the replicas and tombstones of a store by name."""
    request, client = pb.ListCopiesReq(names=names), store_at(store)
    pages = client.ListFilesAndTombstones(request, timeout=TIMEOUT_S, wait_for_ready=True)
    return {copy.name: copy for page in pages for copy in ok(page).copies}
