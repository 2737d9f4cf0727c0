"""The open files that `dfs.read`, `dfs.write` and `dfs.close` find by name.

A file object that the program drops is closed like a built-in one. The exception is a file that the
program uses by name, or has not used at all: `dfs.open(name)` without keeping the result is how the
functions by name are meant to be used, so that file stays open until `dfs.close(name)`.
"""

from __future__ import annotations

import os
import weakref
from typing import IO, TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dfs.raw import AnyPath

# Names of files that garbage collection closed, for which `dfs.close` is not an error.
_COLLECTED_MAX = 1024


class NamedFiles:
    """The file that was opened last under each name.

    It has no lock, because garbage collection calls it at any point. Each step is one dictionary
    operation.
    """

    def __init__(self) -> None:
        self._open: weakref.WeakValueDictionary[str, IO[Any]] = weakref.WeakValueDictionary()
        self._used_by_name: weakref.WeakSet[IO[Any]] = weakref.WeakSet()
        self._kept: dict[str, IO[Any]] = {}
        self._collected: set[str] = set()

    def add(self, name: AnyPath, file: Any) -> None:
        """Register a file that was just opened."""
        key = os.fsdecode(name)
        file.on_collect = lambda dropped: self._keep(key, dropped)
        self._open[key] = file
        self._collected.discard(key)

    def _keep(self, key: str, file: Any) -> bool:
        is_latest = self._open.get(key) is file
        if is_latest and (file in self._used_by_name or not file.is_used()):
            self._kept[key] = file
            return True
        if len(self._collected) >= _COLLECTED_MAX:
            self._collected.clear()
        self._collected.add(key)
        return False

    def use(self, name: AnyPath) -> IO[Any] | None:
        """Return the file with this name if it is open."""
        file = self._open.get(os.fsdecode(name))
        if file is None or file.closed:
            return None
        self._used_by_name.add(file)
        return file

    def close_dropped(self, name: AnyPath) -> None:
        """Close the file with this name if the program has dropped its object."""
        file = self._kept.pop(os.fsdecode(name), None)
        if file is not None:
            file.close()

    def close(self, name: AnyPath) -> None:
        """Close the file with this name."""
        key, file = os.fsdecode(name), self.use(name)
        if file is None and key not in self._collected:
            raise ValueError(f"'{key}' is not open")
        self._collected.discard(key)
        self._kept.pop(key, None)
        if file is not None:
            file.close()

    def forget_inherited(self) -> None:
        """Forget all names in a forked child, without flushing the buffers of the parent."""
        self._open.clear()
        self._collected.clear()
        for file in self._kept.values():
            file.raw_file().close()  # type: ignore[attr-defined]
        self._kept.clear()
