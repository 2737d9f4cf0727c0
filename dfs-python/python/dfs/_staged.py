"""fsspec transactions: files are written to local temporary files and then committed atomically."""

from __future__ import annotations

import errno
import io
import os
import shutil
import tempfile
import weakref
from typing import TYPE_CHECKING, Any

import fsspec.transaction

if TYPE_CHECKING:
    from dfs._dfs import Session


class StagedFile(io.BufferedRandom):
    """The new content of a file, which reaches the server with `commit`."""

    def __init__(self, session: Session, path: str, mode: str, earlier: StagedFile | None) -> None:
        """Open a temporary file. `earlier` is the last staged content of the same path."""
        descriptor, self._local = tempfile.mkstemp(prefix="dfs-")
        os.close(descriptor)
        self._remove = weakref.finalize(self, _remove, self._local, os.getpid())
        super().__init__(io.FileIO(self._local, "a+" if "a" in mode else "r+"))
        self.path = path
        self._session = session
        self._must_be_new = "x" in mode
        # The content at the server that this one builds on.
        self._base: bytes | None = None
        if earlier is not None and "x" in mode:
            raise FileExistsError(errno.EEXIST, "the transaction already writes this file", path)
        if "w" not in mode and "x" not in mode:
            self._copy_content(earlier, must_exist="r" in mode)
            self.seek(0, os.SEEK_END if "a" in mode else os.SEEK_SET)

    def _copy_content(self, earlier: StagedFile | None, *, must_exist: bool) -> None:
        if earlier is not None:
            earlier.copy_to(self)
            return
        try:
            self._base = self._session.read(self.path)
        except FileNotFoundError:
            if must_exist:
                raise
            self._must_be_new = True
        else:
            self.write(self._base)

    def copy_to(self, other: io.BufferedIOBase) -> None:
        """Write the new content to another file."""
        if not self.closed:
            self.flush()
        with open(self._local, "rb") as source:
            shutil.copyfileobj(source, other)

    @property
    def size(self) -> int:
        """The size of the new content in bytes."""
        if not self.closed:
            self.flush()
        return os.path.getsize(self._local)

    @property
    def is_pending(self) -> bool:
        """Whether it is neither committed nor discarded."""
        return self._remove.alive

    def commit(self) -> None:
        """Replace the content at the server."""
        if not self.is_pending:
            raise ValueError(f"'{self.path}' is already committed or discarded")
        commit_all([self])

    def discard(self) -> None:
        """Drop the new content."""
        self.raw.close()
        self._remove()


def _remove(local: str, owner: int) -> None:
    if os.getpid() == owner:
        os.remove(local)


def commit_all(files: list[StagedFile]) -> None:
    """Commit all files or none of them."""
    if not files:
        return
    try:
        changes = files[0]._session.transaction()
        for file in files:
            file.close()
            if file._must_be_new:
                changes.require(file.path, False)
            if file._base is not None and changes.read(file.path) != file._base:
                raise OSError(errno.EAGAIN, "the file has changed during the transaction", file.path)
            changes.upload(file.path, file._local)
        changes.commit()
    finally:
        for file in files:
            file.discard()


class Transaction(fsspec.transaction.Transaction):  # type: ignore[misc]
    """An fsspec transaction whose files change atomically."""

    def __init__(self, fs: Any, **options: Any) -> None:
        super().__init__(fs, **options)
        # `files` lacks files opened with "r+", and may hold compression wrappers.
        self._staged: list[StagedFile] = []
        self._latest: dict[str, StagedFile] = {}

    def start(self) -> None:
        """Begin to defer writes."""
        if not self.fs._intrans:
            self._staged, self._latest = [], {}
        super().start()

    def pending(self, path: str) -> StagedFile | None:
        """Return the new content of a path, if this transaction has written it."""
        file = self._latest.get(path)
        return file if file is not None and file.is_pending else None

    def writes_below(self, top: str) -> bool:
        """Return whether this transaction has written a path or anything below it."""
        return any(self.pending(path) for path in self._latest if f"{path}/".startswith(f"{top}/"))

    def stage(self, session: Session, path: str, mode: str) -> StagedFile:
        """Open a file whose content changes when the transaction commits."""
        file = StagedFile(session, path, mode, self.pending(path))
        self._staged.append(file)
        self._latest[path] = file
        return file

    def complete(self, commit: bool = True) -> None:
        """Commit or discard all files."""
        staged = [file for file in self._staged if file.is_pending]
        self._staged, self._latest = [], {}
        self.files.clear()
        super().complete(commit=False)
        if commit:
            commit_all(staged)
        for file in staged:
            file.discard()
