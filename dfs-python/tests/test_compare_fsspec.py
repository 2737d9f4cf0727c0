"""Random fsspec calls, compared with `LocalFileSystem`. DFS_SEED replays one.

The generator leaves out the differences that docs/guide/libraries.md lists; test_filesystem.py has those.
"""

import os
import random
from pathlib import Path, PurePosixPath
from typing import Any

from fsspec.implementations.local import LocalFileSystem
from helpers import outcome

from dfs.filesystem import FileSystem

NAMES = ["a", "b", "d", "d", "e", "x y#ü", "\udcff"]
PATTERNS = ["*", "**", "d/*", "*/a", "**/b", "?", "[ab]", "d/**", "*/", "none*"]
LINKS = {"link": "d", "d/up": "../e", "d/to-file": "../a", "dangling": "nowhere"}


class At(str):
    """A path below the root of the test, in an argument list."""


Call = tuple[str, list[Any], dict[str, Any]]


class Side:
    """A file system, and the directory in which the test works."""

    def __init__(self, fs: Any, root: str) -> None:
        self.fs, self.root = fs, root

    def perform(self, call: Call, *, path_objects: bool) -> tuple[str, Any]:
        method, arguments, options = call
        placed = [self._place(argument, path_objects) for argument in arguments]
        function = getattr(self, method, None) or getattr(self.fs, method)
        status, result = outcome(function, *placed, **options)
        # `LocalFileSystem` raises some errors without an `errno`.
        return status, self._relative(result) if status == "returned" else None

    def _place(self, argument: Any, path_objects: bool) -> Any:
        if isinstance(argument, list):
            return [self._place(one, path_objects) for one in argument]
        if not isinstance(argument, At):
            return argument
        path = f"{self.root}/{argument}"
        return PurePosixPath(path) if path_objects and str(PurePosixPath(path)) == path else path

    def _relative(self, result: Any) -> Any:
        if isinstance(result, dict) and "islink" in result:
            size = result["size"] if result["type"] == "file" else None
            return self._relative([result["name"], result["type"], result["islink"]]), size
        if isinstance(result, dict):
            return sorted((self._relative(key), self._relative(value)) for key, value in result.items())
        if isinstance(result, list):
            return sorted((self._relative(one) for one in result), key=repr)
        return result.removeprefix(self.root) if isinstance(result, str) else result

    def edit(self, path: Any, mode: str, data: bytes) -> None:
        with self.fs.open(path, mode) as file:
            file.write(data if "b" in mode else data.decode())

    def measure(self, path: Any) -> tuple[int, int, bytes]:
        with self.fs.open(path) as file:
            return file.size, file.seek(0, os.SEEK_END), file.read()

    def mv(self, source: Any, destination: Any) -> bool:
        """Return whether it moved. `shutil.move` reports the error of a copy that it tries next."""
        try:
            self.fs.mv(source, destination)
        except OSError:
            return False
        return True

    def transact(self, paths: list[Any], data: bytes, fails: bool) -> None:
        with self.fs.transaction:
            for path in paths:
                self.fs.pipe_file(path, data)
            if fails:
                raise KeyError

    def tree(self) -> Any:
        found = self.fs.find(self.root, withdirs=True, detail=True)
        files = {path: self.fs.cat_file(path) for path, info in found.items() if info["type"] == "file"}
        return self._relative(found), self._relative(files)


def random_path(rng: random.Random) -> At:
    names = [rng.choice([*NAMES, *NAMES, "link", "up", "to-file", "dangling"])]
    if rng.random() < 0.5:
        names.insert(0, rng.choice(["d", "d", "e", "link", "a", "d/up", "d/e"]))
    return At(rng.choice(["/", "/", "/", "//", "/./"]).join(names) + rng.choice(["", "", "", "/"]))


def random_read(rng: random.Random) -> Call:
    path, pattern, depth = random_path(rng), At(rng.choice(PATTERNS)), rng.choice([None, None, 1, 2, 0])
    start, end = rng.choice([(None, None), (2, None), (-3, None), (-99, None), (1, 4), (0, 99), (None, 0)])
    simple = ["info", "exists", "isdir", "isfile", "islink", "measure", "read_text", "head"]
    calls: list[Call] = [
        *[(rng.choice(simple), [path], {})] * 4,
        ("lexists", [At(path.rstrip("/"))], {}),
        ("ls", [path], {"detail": rng.random() < 0.5}),
        ("find", [path], {"maxdepth": depth, "withdirs": rng.random() < 0.5}),
        ("glob", [pattern], {"maxdepth": depth}),
        ("cat", [rng.choice([path, [path, random_path(rng)]])], {}),
        ("cat_file", [path, start, end], {}),
        ("tail", [path, rng.choice([0, 3, 99])], {}),
        ("read_block", [path, 0, rng.choice([None, 2, 99])], {}),
    ]
    return rng.choice(calls)


def random_change(rng: random.Random) -> Call:
    path, other, flag = random_path(rng), random_path(rng), rng.random() < 0.6
    data = rng.choice([b"", b"x", b"0123456789", b"two\nlines\n"])
    calls: list[Call] = [
        *[("pipe_file", [path, data], {})] * 2,
        ("edit", [path, rng.choice(["wb", "ab", "xb", "r+b", "w", "a"]), data], {}),
        ("touch", [path], {"truncate": flag}),
        ("mkdir", [path], {"create_parents": flag}),
        ("makedirs", [path], {"exist_ok": flag}),
        ("rmdir", [path], {}),
        ("rm_file", [path], {}),
        ("rm", [path], {"recursive": flag}),
        ("cp_file", [path, rng.choice([path, other, other])], {}),
        ("copy", [At(os.path.normpath(path)), At(os.path.normpath(other))], {"recursive": flag}),
        ("mv", [path, At(other.rstrip("/"))], {}),
        ("transact", [[At("t1"), At("t2")], data, flag], {}),
    ]
    return rng.choice(calls)


def moves_into_itself(call: Call, root: str) -> bool:
    """Return whether it moves a directory into itself, which `shutil.move` can turn into a deletion."""
    if call[0] != "mv":
        return False
    source, destination = (Path(os.path.realpath(f"{root}/{path}")) for path in call[1])
    return source.is_dir() and destination.is_relative_to(source)


def test_calls_behave_like_those_of_the_local_file_system(seed: int, tmp_path: Path) -> None:
    rng, auto_mkdir = random.Random(seed), seed % 3 == 0
    local = Side(LocalFileSystem(auto_mkdir=auto_mkdir), f"{tmp_path}/root")
    remote = Side(FileSystem(auto_mkdir=auto_mkdir), f"/compare-{seed}/root")
    for side in (local, remote):
        side.fs.makedirs(f"{side.root}/d")
        side.fs.makedirs(f"{side.root}/e")
        side.fs.pipe({f"{side.root}/{path}": b"0123456789" for path in ("a", "d/a", "e/b")})
    for link, target in LINKS.items():
        os.symlink(target, f"{local.root}/{link}")
        remote.fs._session.symlink(target, f"{remote.root}/{link}")
    for step in range(150):
        changes = rng.random() < 0.5
        call = random_change(rng) if changes else random_read(rng)
        if moves_into_itself(call, local.root):
            continue
        expected = local.perform(call, path_objects=False)
        found = remote.perform(call, path_objects=rng.random() < 0.3)
        assert found == expected, (step, call)
        if changes:
            assert remote.tree() == local.tree(), (step, call)
