"""An fsspec file system, for pandas, pyarrow, dask and others: dfs://HOST[:PORT]/PATH.

The calls behave like those of fsspec's `LocalFileSystem`. docs/guide/libraries.md lists the differences.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from datetime import UTC, datetime
from glob import has_magic
from typing import TYPE_CHECKING, Any

from fsspec import AbstractFileSystem

import dfs
from dfs._dfs import Session, Stat
from dfs._exit import flush_at_exit
from dfs._staged import Transaction
from dfs.raw import BUFFER, RawFile, Reader, Text, check_arguments, open_file, outlived_by

if TYPE_CHECKING:
    from collections.abc import Callable

_PREFIX = "dfs://"
# Errors that mean that a path does not resolve. An unreachable server is not one of them.
_ABSENT = {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EXDEV, errno.ENAMETOOLONG, errno.EACCES}


class _DefaultServer:
    """A class attribute that makes the default server a part of fsspec's instance cache key."""

    def __get__(self, *_: object) -> str:
        return dfs.default_server()


class FileSystem(AbstractFileSystem):  # type: ignore[misc]
    """The files of one server."""

    protocol = "dfs"
    root_marker = "/"
    transaction_type = Transaction
    _default_server = _DefaultServer()
    _extra_tokenize_attributes = ("_default_server",)

    def __init__(
        self, host: str | None = None, port: int | None = None, auto_mkdir: bool = False, **options: Any
    ) -> None:
        """Connect, by default to `dfs.default_server()`. `auto_mkdir` creates missing parents."""
        super().__init__(**options)
        self.auto_mkdir = auto_mkdir
        if port:
            host = f"{host or 'localhost'}:{port}"
        self._session = Session(dfs.default_server() if host is None else host)
        # A URL cannot name a socket, ZooKeeper or a directory of the server.
        self._netloc = host if host is not None and "/" not in host else ""

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        path = os.fsdecode(path)
        if path.startswith(_PREFIX):
            # Not parsed as a URL: "?" and "#" are ordinary characters in a name.
            path = path.removeprefix(_PREFIX).partition("/")[2]
        return "/" + path.strip("/")

    @staticmethod
    def _get_kwargs_from_urls(url: Any) -> dict[str, Any]:
        url = os.fsdecode(url)
        if not url.startswith(_PREFIX):
            return {}
        netloc = url.removeprefix(_PREFIX).partition("/")[0].rpartition("@")[2]
        host, _, port = netloc.rpartition(":")
        if host and port.isdecimal():
            return {"host": host, "port": int(port)}
        return {"host": netloc} if netloc else {}

    def unstrip_protocol(self, name: Any) -> str:
        """Return the URL of a path on this server."""
        name = os.fsdecode(name)
        return name if name.startswith(_PREFIX) else f"{_PREFIX}{self._netloc}/{name.lstrip('/')}"

    def _find(self, path: Any, *, follow: bool = True) -> Stat | None:
        path = self._strip_protocol(path)
        try:
            return self._session.stat(path) if follow else self._session.lstat(path)
        except OSError as error:
            if error.errno in _ABSENT:
                return None
            raise

    def exists(self, path: Any, **_: Any) -> bool:
        """Return whether `info` finds something at a path."""
        try:
            self.info(path)
        except OSError as error:
            if error.errno not in _ABSENT:
                raise
            return False
        return True

    def lexists(self, path: Any, **_: Any) -> bool:
        """As `exists`, but true for a dangling symbolic link."""
        return self._find(path, follow=False) is not None

    def isdir(self, path: Any) -> bool:
        """Return whether a path leads to a directory."""
        return (found := self._find(path)) is not None and found.is_dir

    def isfile(self, path: Any) -> bool:
        """Return whether a path leads to a regular file."""
        return (found := self._find(path)) is not None and found.is_file

    def islink(self, path: Any) -> bool:
        """Return whether a path is a symbolic link."""
        return (found := self._find(path, follow=False)) is not None and found.target is not None

    def info(self, path: Any, **_: Any) -> dict[str, Any]:
        """Describe the target of a path, or the link itself if it points outside the tree."""
        path = self._strip_protocol(path)
        found = self._session.lstat(path)
        if found.target is None:
            return _describe(path, found)
        try:
            return _describe(path, self._session.stat(path)) | {"islink": True, "destination": found.target}
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            return _describe(path, found)

    def ls(self, path: Any, detail: bool = True, **_: Any) -> list[Any]:
        """List a directory, or describe a file. Symbolic links in a listing have the type "other"."""
        path = self._strip_protocol(path)
        found = self.info(path)
        if found["type"] != "directory":
            return [found] if detail else [path]
        if not detail:
            return [_join(path, name) for name in sorted(self._session.list(path))]
        entries = sorted(self._session.entries(path), key=lambda entry: entry[0])
        listing = [_describe(_join(path, name), entry) for name, entry in entries]
        for info in listing:
            if info["islink"] and (target := self._find(info["name"])) is not None and target.is_file:
                info["size"] = target.size
        return listing

    def glob(self, path: Any, *arguments: Any, **options: Any) -> Any:
        """Find the paths that match a pattern."""
        return super().glob(_text(path), *arguments, **options)

    def open(self, path: Any, mode: str = "rb", *arguments: Any, **options: Any) -> Any:
        """Open a file. Text files take `encoding`, `errors` and `newline`."""
        if "b" in mode:
            return super().open(path, mode, *arguments, **options)
        text = {name: options.pop(name) for name in ("encoding", "errors", "newline") if name in options}
        check_arguments(mode, **text)
        binary = super().open(path, mode.replace("t", "") + "b", *arguments, **options)
        # A transaction commits the binary file, and cannot reach text that is buffered above it.
        file = outlived_by(Text(binary, write_through=self._intrans, **text), binary)
        if file.writable():
            flush_at_exit(file)
        return file

    def _open(
        self,
        path: Any,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: dict[str, Any] | None = None,
        **_: Any,
    ) -> Any:
        path = self._strip_protocol(path)
        check_arguments(mode)
        size = block_size if isinstance(block_size, int) and block_size > 1 else BUFFER
        if "r" not in mode:
            self._make_parent(path)
        file: Any
        if "r" in mode and "+" not in mode:
            file = _Reader(RawFile(self._session.open_mode(path, mode), path, mode), size)
        elif autocommit:
            file = open_file(self._session, path, mode, size)
        else:
            self._check_writable(path, mode)
            file = self.transaction.stage(self._session, path, mode)
        file.fs, file.path, file.blocksize = self, path, size
        return file

    def _check_writable(self, path: str, mode: str) -> None:
        """Raise now what would otherwise fail the whole transaction at its end."""
        if "x" in mode and self.lexists(path):
            raise _error(errno.EEXIST, path)
        if self.isdir(path):
            raise _error(errno.EISDIR, path)
        self._session.stat(self._parent(path) + "/")

    def _make_parent(self, path: str) -> None:
        if self.auto_mkdir:
            self.makedirs(self._parent(path), exist_ok=True)

    def cat_file(self, path: Any, start: int | None = None, end: int | None = None, **options: Any) -> bytes:
        """Return `content[start:end]`, and fetch only that range."""
        if options.get("compression") is not None:
            with self.open(path, "rb", **options) as decompressed:
                return bytes(decompressed.read()[start:end])
        file = self._session.open_mode(self._strip_protocol(path), "rb")
        try:
            first, last, _ = slice(start, end).indices(file.size())
            return file.read(max(last - first, 0), first)
        finally:
            file.close()

    def cat(self, path: Any, *arguments: Any, **options: Any) -> Any:
        """Return the content of a file, or a dictionary for a list or a pattern."""
        return super().cat(_text(path), *arguments, **options)

    def pipe_file(self, path: Any, value: Any, mode: str = "overwrite", **options: Any) -> None:
        """Replace the contents of a file. With `mode="create"` it must not exist."""
        # A wrong type must fail before the file is emptied.
        data = memoryview(value)
        with self.open(path, "xb" if mode == "create" else "wb", **options) as file:
            file.write(data if data.c_contiguous else data.tobytes())

    def pipe(self, path: Any, *arguments: Any, **options: Any) -> None:
        """Write a file, or each file of a dictionary that maps paths to contents."""
        super().pipe(_text(path), *arguments, **options)

    def get(self, rpath: Any, lpath: Any, *arguments: Any, **options: Any) -> None:
        """Download files."""
        super().get(_text(rpath), _text(lpath), *arguments, **options)

    def put(self, lpath: Any, rpath: Any, *arguments: Any, **options: Any) -> None:
        """Upload files."""
        super().put(_text(lpath), _text(rpath), *arguments, **options)

    def copy(self, path1: Any, path2: Any, *arguments: Any, **options: Any) -> None:
        """Copy files."""
        super().copy(_text(path1), _text(path2), *arguments, **options)

    def cp_file(self, path1: Any, path2: Any, **_: Any) -> None:
        """Copy a file, or create a directory. A link that leads out of the tree is copied as a link."""
        path1, path2 = self._strip_protocol(path1), self._strip_protocol(path2)
        self._make_parent(path2)
        if self._intrans and path1 != path2 and (staged := self.transaction.pending(path1)):
            with self.open(path2, "wb") as new:
                staged.copy_to(new)
            return
        if not self.exists(path1):
            raise _error(errno.ENOENT, path1)
        source = self.info(path1)
        if source["type"] == "directory":
            self.makedirs(path2, exist_ok=True)
        elif stat.S_ISLNK(source["mode"]):
            self._session.symlink(source["destination"], path2)
        elif (existing := self._find(path2)) is not None and existing.id == source["ino"]:
            raise shutil.SameFileError(f"'{path1}' and '{path2}' are the same file")
        else:
            with self.open(path1) as old, self.open(path2, "wb") as new:
                shutil.copyfileobj(old, new, BUFFER)

    def touch(self, path: Any, truncate: bool = True, **options: Any) -> None:
        """Create or empty a file. Without `truncate`, only set the times of one that exists."""
        if not truncate and self.exists(path):
            self._session.touch(self._strip_protocol(path))
        else:
            self.open(path, "wb" if truncate else "ab", **options).close()

    def mkdir(self, path: Any, create_parents: bool = True, **_: Any) -> None:
        """Create a directory, by default with its missing parents."""
        if create_parents:
            self.makedirs(path)
        else:
            self._session.mkdir(self._strip_protocol(path))

    def makedirs(self, path: Any, exist_ok: bool = False) -> None:
        """Create a directory and its missing parents."""
        path = self._strip_protocol(path)
        if not self.lexists(parent := self._parent(path)):
            self.makedirs(parent, exist_ok=True)
        try:
            self._session.mkdir(path)
        except FileExistsError:
            if not exist_ok or not self.isdir(path):
                raise

    def rmdir(self, path: Any) -> None:
        """Remove an empty directory."""
        self._session.remove(self._strip_protocol(path) + "/")

    def rm_file(self, path: Any) -> None:
        """Remove a file or a symbolic link."""
        path = self._strip_protocol(path)
        self._refuse_pending(path)
        if self._session.lstat(path).is_dir:
            raise _error(errno.EISDIR, path)
        self._session.remove(path)

    _rm = rm_file

    def _expand(self, paths: Any) -> list[str]:
        """Expand the patterns among `paths`. A name that exists is not a pattern."""
        expanded: list[str] = []
        for path in _text(paths if isinstance(paths, list | tuple | set) else [paths]):
            stripped = self._strip_protocol(path)
            is_pattern = has_magic(stripped) and not self.lexists(path)
            expanded += (self.glob(path) if is_pattern else None) or [stripped]
        return expanded

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Remove files, and with `recursive` directory trees. Symbolic links are not followed."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        removed: set[str] = set()
        for one in self._expand(path):
            # A pattern with "**" also matches what is inside a directory that it matches.
            if any(one[:end] in removed for end in range(len(one) + 1) if one[end : end + 1] in "/"):
                continue
            self._refuse_pending(one)
            if not self._session.lstat(one).is_dir:
                self._session.remove(one)
            elif not recursive:
                raise ValueError(f"cannot remove the directory '{one}' without recursive=True")
            elif one.rpartition("/")[2] in ("", ".", ".."):
                raise ValueError(f"cannot remove '{one}': it is the root or ends with '.' or '..'")
            else:
                self._remove_tree(one, maxdepth)
            removed.add(one)

    def _remove_tree(self, path: str, maxdepth: int | None) -> None:
        directories = [(path, 0)]
        for directory, depth in directories:
            for name, entry in self._session.entries(directory) if depth != maxdepth else []:
                if entry.is_dir:
                    directories.append((_join(directory, name), depth + 1))
                else:
                    self._session.remove(_join(directory, name))
        for directory, _ in reversed(directories):
            self.rmdir(directory)

    def mv(self, path1: Any, path2: Any, *_: Any, **__: Any) -> None:
        """Rename a file or directory, or move any number of them into a directory."""
        if "" in (_text(path2) if isinstance(path2, list) else [_text(path2)]):
            raise _error(errno.ENOENT, "")
        if isinstance(path2, list):
            if not isinstance(path1, list) or len(path1) != len(path2):
                raise ValueError("a list of destinations needs a list of sources of the same length")
            for source, destination in zip(path1, path2, strict=True):
                self._move(self._strip_protocol(source), self._strip_protocol(destination))
            return
        sources, destination = self._expand(path1), self._strip_protocol(path2)
        # Renaming each file to a missing "DIR/" would keep only the last one.
        into = len(sources) > 1 or (_text(path2).endswith("/") and not self._session.lstat(sources[0]).is_dir)
        if into:
            if self.auto_mkdir:
                self.makedirs(destination, exist_ok=True)
            self._session.stat(destination + "/")
        for source in sources:
            self._move(source, destination)

    def _move(self, source: str, destination: str) -> None:
        """Move as `shutil.move` does, but only ever by a rename."""
        self._refuse_pending(source)
        self._make_parent(destination)
        moved, existing = self._find(source, follow=False), self._find(destination)
        if moved is not None and existing is not None and moved.id == existing.id:
            pass  # Two names of one file or directory: the rename decides.
        elif existing is not None and existing.is_dir:
            destination = _join(destination, source.rpartition("/")[2])
            if self.exists(destination):
                raise shutil.Error(f"cannot move '{source}': '{destination}' already exists")
            self._refuse_move_into_itself(source, moved, destination)
        elif moved is not None and moved.is_dir:
            self._refuse_move_into_itself(source, moved, destination)
            if self.lexists(destination):
                raise _error(errno.EEXIST, destination)
            if not self.lexists(self._parent(destination)):
                self.makedirs(self._parent(destination), exist_ok=True)
        self._session.rename(source, destination)

    def _refuse_pending(self, path: str) -> None:
        """Refuse to move or remove a path that the open transaction will write when it commits."""
        if self._intrans and self.transaction.writes_below(path):
            raise OSError(errno.EBUSY, "the open transaction has written this path", path)

    def _refuse_move_into_itself(self, source: str, moved: Stat | None, destination: str) -> None:
        if moved is None or not moved.is_dir:
            return
        above = self._parent(destination)
        while above != "/" and not self.isdir(above):
            above = self._parent(above)
        # ".." follows the real parents, whatever links the path has. That of the root is the root.
        seen = set()
        while (found := self._session.stat(above).id) not in seen:
            seen.add(found)
            above += "/.."
        if moved.id in seen:
            raise shutil.Error(f"cannot move '{source}' into itself, to '{destination}'")

    def symlink(self, src: Any, dst: Any, **_: Any) -> None:
        """Create a symbolic link at `dst` that leads to the path `src`."""
        src, dst = self._strip_protocol(src), self._strip_protocol(dst)
        # An absolute target would lead out of the tree.
        self._session.symlink(os.path.relpath(src, self._parent(dst)), dst)

    def link(self, src: Any, dst: Any, **_: Any) -> None:
        """Create a hard link."""
        self._session.link(self._strip_protocol(src), self._strip_protocol(dst))

    def chmod(self, path: Any, mode: int) -> None:
        """Set the permission bits."""
        self._session.chmod(self._strip_protocol(path), mode)

    def created(self, path: Any) -> datetime:
        """Return when a file was created."""
        return datetime.fromtimestamp(self.info(path)["created"], UTC)

    def modified(self, path: Any) -> datetime:
        """Return when a file was last written."""
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)


class _Reader(Reader):
    """A file that is open for reading, with what fsspec's caches and dask expect of it."""

    fs: FileSystem
    path: str
    blocksize: int

    @property
    def closed(self) -> bool:
        return bool(self.raw.closed)

    @closed.setter
    def closed(self, _: bool) -> None:
        """Ignore the assignment that the block cache makes after it has closed the file."""

    def _fetch_range(self, start: int, end: int) -> bytes:
        return bytes(self.raw.native.read(max(end - start, 0), start))

    def __reduce_ex__(self, _: object) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        return _reopen, (self.fs, self.path, self.blocksize, self.tell())


def _reopen(fs: FileSystem, path: str, block_size: int, position: int) -> Any:
    file = fs.open(path, "rb", block_size)
    file.seek(position)
    return file


def _describe(path: str, found: Stat) -> dict[str, Any]:
    is_link = found.target is not None
    bits = stat.S_IFDIR if found.is_dir else stat.S_IFLNK if is_link else stat.S_IFREG
    return {
        "name": path,
        "type": "directory" if found.is_dir else "file" if found.is_file else "other",
        "size": found.size if found.is_file else 0,
        "mode": bits | found.mode,
        "uid": found.uid,
        "gid": found.gid,
        "ino": found.id,
        "nlink": found.nlink,
        "mtime": found.mtime,
        "created": found.created,
        "islink": is_link,
    } | ({"destination": found.target} if is_link else {})


def _join(directory: str, name: str) -> str:
    return f"{directory.rstrip('/')}/{name}"


def _text(path: Any) -> Any:
    """Turn path objects into strings, which fsspec's generic calls require."""
    if isinstance(path, list | tuple | set):
        return [_text(one) for one in path]
    return os.fsdecode(path) if isinstance(path, bytes | os.PathLike) else path


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)
