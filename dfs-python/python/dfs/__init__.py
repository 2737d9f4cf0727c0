"""Access the files of a dfs server without a mount.

The environment variable DFS_SERVER names the server, unless the program calls `connect`:

    import dfs

    with dfs.open("notes.txt", "a") as notes:
        notes.write("a line")

While a file is open for writing, no other client writes it. Other clients see the new content after
`close` or `flush`.
"""

from __future__ import annotations

import io
import os
import threading
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING

from dfs._dfs import Session, Stat, Transaction, Watch
from dfs._named import NamedFiles
from dfs.raw import AnyPath, RawFile, open_file

if TYPE_CHECKING:
    from collections.abc import Iterator

    from _typeshed import ReadableBuffer

__all__ = [
    "Session", "Stat", "Transaction", "Watch", "close", "connect", "create", "default_server", "fetch",
    "listdir", "mkdir", "open", "read", "remove", "rename", "session", "stat", "store", "transaction",
    "watch", "write",
]  # fmt: skip

_lock = threading.RLock()
_session: Session | None = None
# The argument of the last `connect`.
_server: str | None = None
_named = NamedFiles()
_fetched: dict[int, RawFile] = {}


def _after_fork() -> None:
    """Leave the open files to the parent, whose other threads may have held the lock."""
    global _lock
    _lock = threading.RLock()
    _named.forget_inherited()
    _fetched.clear()


os.register_at_fork(after_in_child=_after_fork)


def connect(server: str) -> None:
    """Use this server, HOST[:PORT][/DIR], from now on."""
    global _session, _server
    with _lock:
        _session, _server = Session(server), server


def default_server() -> str:
    """Return the server of the last `connect`, else `$DFS_SERVER`, else "localhost"."""
    return os.environ.get("DFS_SERVER", "localhost") if _server is None else _server


def session() -> Session:
    """Return the client that the functions of this module use."""
    global _session
    with _lock:
        if _session is None:
            _session = Session(default_server())
        return _session


def create(name: AnyPath, stripe_width: int | None = None) -> None:
    """Create an empty file, striped over `stripe_width` file stores. That many stores must exist."""
    session().create(name, stripe_width).close()


def open(
    name: AnyPath,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
) -> IO[str] | IO[bytes]:
    """Open a file as Python's `open` does. `read`, `write` and `close` also find it by its name."""
    _named.close_dropped(name)
    file = open_file(session(), name, mode, buffering, encoding, errors, newline)
    _named.add(name, file)
    return file


def read(name: AnyPath, num_bytes: int | None = None) -> str | bytes:
    """Read `num_bytes` (default: all) at the position of an open file, or else from the file's start."""
    file: IO[str] | IO[bytes] | None = _named.use(name)
    if file is not None:
        return file.read(-1 if num_bytes is None else num_bytes)
    if num_bytes is None:
        return session().read(name)
    with open_file(session(), name, "rb") as whole:
        return whole.read(num_bytes)


def write(name: AnyPath, data: str | ReadableBuffer) -> int:
    """Write at the position of an open file, or replace the contents of a file that is not open."""
    file = _named.use(name)
    if file is not None:
        return file.write(data)
    content = _to_bytes(data)
    with open_file(session(), name, "wb", buffering=0) as whole:
        whole.write(content)  # type: ignore[arg-type]
    return len(data) if isinstance(data, str) else content.nbytes


def _to_bytes(data: str | ReadableBuffer) -> memoryview:
    """Convert the data first, so that a wrong type fails before the file is emptied."""
    if isinstance(data, str):
        data = data.encode(io.TextIOWrapper(io.BytesIO()).encoding)
    return memoryview(data)


def close(name: AnyPath) -> None:
    """Close an open file; its changes are on the server when this returns."""
    _named.close(name)


def fetch(id: int, mode: str = "r") -> bytes:
    """Return the content of the file with this inode number, `stat(name).id`.

    Mode "w" locks the file against other writers until `store` is called.
    """
    writes = mode.strip("b") not in {"r", ""}
    raw = RawFile(session().open_id(id, writes), id, "r+b" if writes else "rb")
    data = raw.read()
    if not writes:
        raw.close()
        return data
    with _lock:
        _fetched[id] = raw
    return data


def store(id: int, data: ReadableBuffer) -> None:
    """Replace the contents of the file with this inode number, and release the lock of `fetch`."""
    content = memoryview(data)
    with _lock:
        raw = _fetched.pop(id, None)
    with raw or RawFile(session().open_id(id, True), id, "r+b") as file:
        file.seek(0)
        file.write(content)
        file.truncate()


def stat(name: AnyPath) -> Stat:
    """Return the attributes of a file or directory."""
    return session().stat(name)


def listdir(name: AnyPath = "/") -> list[str]:
    """Return the names in a directory."""
    return session().list(name)


def mkdir(name: AnyPath) -> None:
    """Create a directory."""
    session().mkdir(name)


def remove(name: AnyPath) -> None:
    """Remove a file or an empty directory."""
    session().remove(name)


def rename(old: AnyPath, new: AnyPath) -> None:
    """Rename a file or directory, replacing an existing file."""
    session().rename(old, new)


@contextmanager
def transaction() -> Iterator[Transaction]:
    """Collect changes and commit them atomically when the block ends, or discard them if it raises.

        with dfs.transaction() as t:
            total = int(t.read("total"))
            t.write("total", str(total + 1))

    If a file that the transaction read has changed since, the commit raises OSError and changes nothing.
    """
    changes = session().transaction()
    yield changes
    changes.commit()


def watch(name: AnyPath) -> Watch:
    """Start watching a path for changes: `watch(name).changes_within(60)`."""
    return session().watch(name)
