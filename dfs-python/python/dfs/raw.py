"""File objects: the three layers of Python's `io` module on a file of the server.

Other clients see what was written after `close` or an explicit `flush`. The flushes that `io` makes
by itself, in `tell` for example, only hand the buffer to the local cache.
"""

from __future__ import annotations

import errno
import io
import operator
import os
import threading
import warnings
import weakref
from typing import IO, TYPE_CHECKING, Any, TypeAlias, cast

from dfs._exit import flush_at_exit

if TYPE_CHECKING:
    from collections.abc import Callable

    from _typeshed import ReadableBuffer, WriteableBuffer

    from dfs._dfs import File, Session

AnyPath: TypeAlias = str | bytes | os.PathLike[str] | os.PathLike[bytes]

# Default size in bytes of the read and write buffers.
BUFFER = 1 << 20


class _Implicit(threading.local):
    """A context in which the flushes of this thread publish nothing."""

    depth = 0

    def __enter__(self) -> None:
        self.depth += 1

    def __exit__(self, *_: object) -> None:
        self.depth -= 1


class Layer:
    """What all three layers share: closing, and garbage collection."""

    closed: Any
    close: Any
    # Called when the program drops the open file. It returns whether it keeps the file open.
    on_collect: Callable[[Any], bool] | None = None
    # `write` was called, even if nothing has left the buffer.
    written = False
    # Class attributes outlive the module's globals when the interpreter exits.
    _implicit = _Implicit()
    _warn = staticmethod(warnings.warn)

    def raw_file(self) -> RawFile | None:
        """Return the lowest layer, unless a wrapper such as a compressor hides it."""
        lower = getattr(self, "buffer", None) or getattr(self, "raw", None)
        return lower.raw_file() if hasattr(lower, "raw_file") and lower is not None else None

    def is_used(self) -> bool:
        """Return whether the file was read, written or truncated."""
        raw = self.raw_file()
        return self.written or (raw is not None and raw.native.is_used())

    def __del__(self) -> None:
        """Close the file. Unlike `io`, report an error to `sys.unraisablehook`."""
        try:
            if self.closed:
                return
        except ValueError:
            return  # It is detached.
        raw = self.raw_file()
        if raw is not None and raw.native.is_inherited():
            # The buffers hold the parent's data.
            raw.close()
        elif self.on_collect is None or not self.on_collect(self):
            message = f"unclosed file {self!r}"
            self.close()
            self._warn(message, ResourceWarning, stacklevel=2)


class RawFile(Layer, io.RawIOBase):
    """An open file without a buffer, like `io.FileIO`."""

    def __init__(self, file: File, name: str | bytes | int, mode: str) -> None:
        self.native = file
        self.name = name
        kind = next(letter for letter in mode if letter in "rwax")
        self.mode = f"{kind.replace('w', 'r')}b+" if "+" in mode else f"{kind}b"
        self._reads = kind == "r" or "+" in mode
        self._writes = kind != "r" or "+" in mode
        # No Python code may run between a buffer and these calls: see `src/file.rs`.
        methods = vars(self)
        methods.update(seek=file.seek, tell=file.tell)
        if self._reads:
            methods.update(read=file.read_next, readall=file.read_next, readinto=file.readinto)
        if self._writes:
            methods.update(write=file.write_next)
        if kind == "a":
            file.seek(0, os.SEEK_END)

    def __repr__(self) -> str:
        """Show the name and the mode."""
        return f"<dfs.raw.RawFile name={self.name!r} mode={self.mode!r}>"

    def raw_file(self) -> RawFile:
        """Return this file."""
        return self

    @property
    def size(self) -> int:
        """The size in bytes of the version that this file reads."""
        self._check_open()
        return self.native.size()

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError("I/O operation on closed file")

    def readable(self) -> bool:
        """Return whether it was opened for reading."""
        self._check_open()
        return self._reads

    def writable(self) -> bool:
        """Return whether it was opened for writing."""
        self._check_open()
        return self._writes

    def seekable(self) -> bool:
        """Return true."""
        self._check_open()
        return True

    def read(self, size: int | None = -1, /) -> bytes:
        """Read up to `size` bytes, or all that are left."""
        size = -1 if size is None else operator.index(size)
        if not self.readable():
            raise io.UnsupportedOperation("File not open for reading")
        return self.native.read_next(size)

    def readall(self) -> bytes:
        """Read to the end of the file."""
        if not self.readable():
            raise OSError(errno.EBADF, "File not open for reading")
        return self.native.read_next()

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        """Fill a buffer, unless the file ends first."""
        if not self.readable():
            raise io.UnsupportedOperation("File not open for reading")
        return self.native.readinto(buffer)

    def write(self, data: ReadableBuffer, /) -> int:
        """Write all bytes."""
        data = memoryview(data)
        if not self.writable():
            raise io.UnsupportedOperation("File not open for writing")
        return self.native.write_next(data)

    def truncate(self, size: int | None = None, /) -> int:
        """Truncate the file, or extend it with zeros."""
        if not self.writable():
            raise io.UnsupportedOperation("File not open for writing")
        size = self.tell() if size is None else operator.index(size)
        if size < 0:
            raise OSError(errno.EINVAL, f"cannot truncate to {size} bytes", self.name)
        self.native.truncate(size)
        return size

    def flush(self) -> None:
        """Make what was written durable and visible to other clients. The file stays locked."""
        self._check_open()
        if self._writes and not self._implicit.depth:
            self.native.sync()

    def close(self) -> None:
        """Save what was written and unlock the file. An error means that it was not saved."""
        try:
            self.native.close()
        finally:
            with self._implicit:
                super().close()


class _Buffered(Layer):
    """What the buffered classes add to those of `io`."""

    raw: Any
    flush: Any

    @property
    def size(self) -> int:
        """The size of the file in bytes, with what is still in the buffer."""
        with self._implicit:
            self.flush()
        return cast("int", self.raw.size)


if TYPE_CHECKING:
    _Writable = io.BufferedWriter
else:
    _Writable = object


class _Writing(_Buffered, _Writable):
    """What the buffered classes that write add to those of `io`."""

    def write(self, data: ReadableBuffer, /) -> int:
        self.written = True
        return super().write(data)

    def flush(self) -> None:
        super(Layer, self).flush()
        self.raw.flush()

    def close(self) -> None:
        with self._implicit:
            super(Layer, self).close()


class Reader(_Buffered, io.BufferedReader):
    """A binary file that is open for reading."""


class Writer(_Writing, io.BufferedWriter):
    """A binary file that is open for writing."""


class Random(_Writing, io.BufferedRandom):  # type: ignore[misc]
    """A binary file that is open for reading and writing."""


class Text(Layer, io.TextIOWrapper):
    """A text file."""

    mode: str

    def __init__(self, buffer: Any, *arguments: Any, **options: Any) -> None:
        # `io.TextIOWrapper` can lose text that a thread writes while another one empties its buffer.
        self._writing = threading.RLock()
        super().__init__(buffer, *arguments, **options)

    def write(self, text: str, /) -> int:
        """Write a string."""
        self.written = True
        with self._writing:
            return super().write(text)

    def tell(self) -> int:
        """Return the position."""
        with self._implicit:
            return super().tell()

    def seek(self, cookie: int, whence: int = os.SEEK_SET, /) -> int:
        """Change the position."""
        with self._implicit:
            return super().seek(cookie, whence)

    def truncate(self, size: int | None = None, /) -> int:
        """Truncate the file, or extend it with zeros."""
        with self._implicit:
            return super().truncate(size)

    def reconfigure(self, **options: Any) -> None:
        """Change the encoding, the newline translation or the buffering."""
        with self._implicit:
            super().reconfigure(**options)

    def close(self) -> None:
        """Save what was written and unlock the file. An error means that it was not saved."""
        with self._implicit:
            io.TextIOWrapper.close(self)


def outlived_by(upper: Any, lower: Any) -> Any:
    """Return `upper`, and keep the layer below it out of any garbage cycle that contains it.

    The collector finalizes a cycle in any order, and would close `lower` before `upper` is flushed.
    """
    weakref.finalize(upper, id, lower).atexit = False
    return upper


def check_arguments(
    mode: str,
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
) -> None:
    """Raise what Python's `open` raises for wrong arguments, before any file is changed."""
    if not isinstance(mode, str):
        raise TypeError(f"mode must be str, not {type(mode).__name__}")
    buffering, letters = operator.index(buffering), set(mode)
    kinds = letters - set("bt+")
    if kinds not in ({"r"}, {"w"}, {"a"}, {"x"}) or len(letters) < len(mode) or {"b", "t"} <= letters:
        raise ValueError(f"invalid mode: {mode!r}")
    if "b" in mode:
        if (encoding, errors, newline) != (None, None, None):
            raise ValueError("binary mode doesn't take an encoding, errors or newline argument")
        if buffering == 1:
            warnings.warn("line buffering isn't supported in binary mode", RuntimeWarning, stacklevel=4)
    elif buffering == 0:
        raise ValueError("can't have unbuffered text I/O")
    else:
        io.TextIOWrapper(io.BytesIO(), encoding, errors, newline)


def open_file(
    session: Session,
    name: AnyPath,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
) -> IO[str] | IO[bytes]:
    """Open a file as Python's `open` does."""
    name = os.fspath(name)
    check_arguments(mode, buffering, encoding, errors, newline)
    if not name:
        raise FileNotFoundError(errno.ENOENT, "the path is empty", name)
    raw = RawFile(session.open_mode(name, mode), name, mode)
    return wrap(raw, mode, buffering, encoding, errors, newline)


def wrap(
    raw: RawFile,
    mode: str,
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
) -> IO[str] | IO[bytes]:
    """Add the buffer and the text layer that `mode` and `buffering` call for."""
    file: Any = raw
    if buffering != 0:
        buffered = Random if "+" in mode else Writer if raw.writable() else Reader
        file = outlived_by(buffered(raw, buffering if buffering > 1 else BUFFER), raw)
    if "b" not in mode:
        file = outlived_by(Text(file, encoding, errors, newline, line_buffering=buffering == 1), file)
        file.mode = mode
    if raw.writable():
        flush_at_exit(file)
    return cast("IO[str] | IO[bytes]", file)
