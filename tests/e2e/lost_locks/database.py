"""Keeps a database open: `database.py KIND DIRECTORY`.

It prints `open`, and then answers each line of its input with one line. `list` prints the records,
and `compact` rewrites the files. Any other line is a record to commit durably. The answer to a
change is `saved` or `refused`.
"""

import ctypes
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any, Protocol

OPEN_WITHIN_S = 120


class Database(Protocol):
    """A set of records."""

    def put(self, record: str) -> None: ...
    def compact(self) -> None: ...
    def records(self) -> list[str]: ...
    def close(self) -> None: ...


class KeyValueStore:
    """RocksDB or LevelDB, whose C interfaces differ in their prefix."""

    def __init__(self, prefix: str, library: str, directory: str) -> None:
        self.prefix, self.library = prefix, ctypes.CDLL(library)
        options = self.call("options_create")
        self.call("options_set_create_if_missing", options, 1)
        self.synced = self.call("writeoptions_create")
        self.call("writeoptions_set_sync", self.synced, 1)
        self.db = self.checked("open", options, directory.encode())

    def call(self, name: str, *arguments: object) -> ctypes.c_void_p:
        function = getattr(self.library, f"{self.prefix}_{name}")
        function.restype = ctypes.c_void_p
        return ctypes.c_void_p(function(*arguments))

    def checked(self, name: str, *arguments: object) -> ctypes.c_void_p:
        error = ctypes.c_char_p()
        result = self.call(name, *arguments, ctypes.byref(error))
        if error.value:
            raise OSError(error.value.decode())
        return result

    def put(self, record: str) -> None:
        key, length = record.encode(), ctypes.c_size_t(len(record))
        self.checked("put", self.db, self.synced, key, length, key, length)

    def compact(self) -> None:
        self.call("compact_range", self.db, None, ctypes.c_size_t(0), None, ctypes.c_size_t(0))

    def records(self) -> list[str]:
        cursor, found = self.call("create_iterator", self.db, self.call("readoptions_create")), []
        self.call("iter_seek_to_first", cursor)
        while (self.call("iter_valid", cursor).value or 0) & 0xFF:
            length = ctypes.c_size_t()
            key = self.call("iter_key", cursor, ctypes.byref(length))
            found.append(ctypes.string_at(key, length.value).decode())
            self.call("iter_next", cursor)
        self.checked("iter_get_error", cursor)
        self.call("iter_destroy", cursor)
        return found

    def close(self) -> None:
        self.call("close", self.db)


class Sqlite:
    """With `EXCLUSIVE`, SQLite keeps its lock between transactions."""

    def __init__(self, directory: str, journal: str, locking: str) -> None:
        self.db = sqlite3.connect(f"{directory}/db", isolation_level=None, timeout=OPEN_WITHIN_S)
        self.db.execute(f"PRAGMA locking_mode={locking}")
        self.db.execute(f"PRAGMA journal_mode={journal}")
        self.db.execute("CREATE TABLE IF NOT EXISTS records (name TEXT)")

    def put(self, record: str) -> None:
        self.db.execute("INSERT INTO records VALUES (?)", [record])

    def compact(self) -> None:
        self.db.execute("VACUUM")

    def records(self) -> list[str]:
        if self.db.execute("PRAGMA integrity_check").fetchall() != [("ok",)]:
            raise OSError("the database is corrupt")
        return [name for (name,) in self.db.execute("SELECT name FROM records")]

    def close(self) -> None:
        self.db.close()


class DuckDb:
    """DuckDB's shell, which exits at the first error."""

    def __init__(self, directory: str) -> None:
        command = ["duckdb", "-bail", "-list", "-noheader", f"{directory}/db"]
        pipe = subprocess.PIPE
        self.shell: Any = subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0)
        self.execute("CREATE TABLE IF NOT EXISTS records (name TEXT)")

    def execute(self, statement: str) -> list[str]:
        self.shell.stdin.write(f"{statement};\nSELECT 'end';\n".encode())
        rows: list[str] = []
        for line in self.shell.stdout:
            if line == b"end\n":
                return rows
            rows.append(line.decode().strip())
        raise OSError(f"duckdb has exited with {self.shell.wait()}")

    def put(self, record: str) -> None:
        self.execute(f"INSERT INTO records VALUES ('{record}')")

    def compact(self) -> None:
        self.execute("CHECKPOINT")

    def records(self) -> list[str]:
        return self.execute("SELECT name FROM records")

    def close(self) -> None:
        self.shell.communicate()


KINDS: dict[str, Callable[[str], Database]] = {
    "rocksdb": lambda directory: KeyValueStore("rocksdb", "librocksdb.so.7.8", directory),
    "leveldb": lambda directory: KeyValueStore("leveldb", "libleveldb.so.1d", directory),
    "sqlite": lambda directory: Sqlite(directory, "delete", "exclusive"),
    "sqlite-wal": lambda directory: Sqlite(directory, "wal", "normal"),
    "duckdb": DuckDb,
}


def connect(kind: str, directory: str) -> Database:
    """Wait until the lock is free."""
    deadline = time.monotonic() + OPEN_WITHIN_S
    while True:
        try:
            return KINDS[kind](directory)
        except (OSError, sqlite3.Error):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def main() -> None:
    database = connect(*sys.argv[1:])
    print("open", flush=True)
    for line in map(str.strip, sys.stdin):
        try:
            if line == "list":
                print(*sorted(database.records()), flush=True)
                continue
            if line == "compact":
                database.compact()
            else:
                database.put(line)
            print("saved", flush=True)
        except (OSError, sqlite3.Error) as error:
            print(error, file=sys.stderr)
            print("refused", flush=True)
    database.close()


main()
