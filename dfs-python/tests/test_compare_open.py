"""Random calls on file objects, compared with those of Python's own `open`. DFS_SEED replays one."""

import array
import os
import random
from collections.abc import Callable
from pathlib import Path, PurePosixPath
from typing import Any

import pytest
from helpers import outcome

import dfs

pytestmark = pytest.mark.filterwarnings("ignore:line buffering")

FILES = ["a", "b", "dir/c", "link", "ü ?#*", "\udcff", "dir/../a", "./b", "dir//c", "dangling"]
ODD_PATHS = ["dir", "dir/", "a/", "a/.", "a/x", "missing/x", "missing/", "loop", "nul\0", "n" * 256]
MODES = [kind + plus + text for kind in "rrwwaax" for plus in ("", "+") for text in ("", "b", "b", "t")]
ODD_MODES = ["", "b", "rw", "rr", "rbt", "U", "q", "+", "r++", "+r", "br", None, 1]
SIZES = [0, 1, 2, 7, 100, 20_000, -1, -2, None, "1", 1.5, True]
TEXTS = ["", "x", "line\n", "a\r\nb\rc\n", "üñí€😀", "long" * 3000, "\udcff", b"bytes", None]
BYTES = [
    b"",
    b"x",
    b"line\n",
    b"\xff\r\n",
    b"long" * 3000,
    bytearray(b"ba"),
    array.array("I", [1, 2]),
    "s",
    3,
]

Call = tuple[str, tuple[Any, ...]]


def random_open(rng: random.Random) -> tuple[str, dict[str, Any]]:
    """Choose a path and the other arguments; at most one of them is invalid."""
    path, mode = rng.choice(FILES), rng.choice(MODES)
    # The default size of the buffer differs, and shows in how far a failed call has read.
    options: dict[str, Any] = {"mode": mode, "buffering": rng.choice([2, 5, 4096])}
    if "b" in mode:
        options["buffering"] = rng.choice([0, 0, 2, 5, 4096])
    else:
        options["encoding"] = rng.choice([None, "utf-8", "latin-1", "utf-16", "utf-8-sig"])
        options["errors"] = rng.choice([None, "replace", "surrogateescape"])
        options["newline"] = rng.choice([None, "", "\n", "\r\n"])
    match rng.randrange(16):
        case 0 | 1:
            path = rng.choice(ODD_PATHS)
        case 2:
            options = {"mode": rng.choice(ODD_MODES), "buffering": 4096}
        case 3 if "b" in mode:
            options |= rng.choice([{"encoding": "utf-8"}, {"errors": "strict"}, {"newline": ""}])
        case 4:
            options["buffering"] = rng.choice([None, "1", 1.0])
    return path, options


def random_call(rng: random.Random, *, binary: bool) -> Call:
    data: list[Any] = BYTES if binary else TEXTS
    offset = rng.choice([0, 0, 0, 1, 3, 50, 13_000, -1, -4, 2**70, 0.5, None])
    calls: list[Call] = [
        *[("write", (rng.choice(data),))] * 5,
        *[("seek", (offset, rng.choice([0, 0, 1, 2, 2, 9])))] * 3,
        ("writelines", (rng.sample(data, 2),)),
        ("read", (rng.choice(SIZES),)),
        ("read", ()),
        ("readline", (rng.choice(SIZES),)),
        ("readlines", ()),
        ("readinto", (rng.choice([0, 3, 9000]),)),
        ("truncate", (rng.choice(SIZES),)),
        ("seek", (0,)),
        ("tell", ()),
        ("tell", ()),
        (rng.choice(["read1", "peek"]), (rng.choice([1, 4]),)),
        (rng.choice(["__next__", "readall", "flush"]), ()),
        (rng.choice(["readable", "writable", "isatty", "close"]), ()),
    ]
    return rng.choice(calls)


def perform(file: Any, call: Call) -> Any:
    method, arguments = call
    if method == "readinto":
        buffer = bytearray(*arguments)
        return file.readinto(buffer), buffer
    return getattr(file, method)(*arguments)


def make_trees(local: Path, remote: str) -> None:
    for directory in ("", "/dir"):
        os.makedirs(f"{local}{directory}", exist_ok=True)
        dfs.mkdir(f"{remote}{directory}")
    for link, target in [("link", "a"), ("dangling", "target"), ("loop", "loop")]:
        os.symlink(target, local / link)
        dfs.session().symlink(target, f"{remote}/{link}")
    (local / "a").write_bytes(b"first\nsecond\r\n")
    dfs.write(f"{remote}/a", b"first\nsecond\r\n")


def test_file_objects_behave_like_builtin_ones(seed: int, tmp_path: Path, name: str) -> None:
    rng, other = random.Random(seed), dfs.Session(os.environ["DFS_SERVER"])
    make_trees(tmp_path, name)
    for _ in range(40):
        path, options = random_open(rng)
        forms: list[Callable[[str], Any]] = [str, str, os.fsencode, PurePosixPath]
        form = rng.choice(forms)
        local, remote = form(f"{tmp_path}/{path}"), form(f"{name}/{path}")
        history: list[Any] = [path, options]
        (status, expected), found = outcome(open, local, **options), outcome(dfs.open, remote, **options)
        if status != "returned":
            assert found == (status, expected), history
            continue
        assert found[0] == status, history
        file = found[1]
        assert (file.mode, file.name) == (expected.mode, os.fspath(remote)), history
        # Only here: `io.FileIO` stops being seekable if its first seek fails.
        assert file.seekable() == expected.seekable(), history
        calls = [random_call(rng, binary="b" in options["mode"]) for _ in range(rng.randrange(20))]
        for call in [*calls, ("close", ())]:
            history.append(repr(call)[:60])
            assert outcome(perform, file, call) == outcome(perform, expected, call), history
            assert file.closed == expected.closed, history
        assert other.read(remote) == Path(os.fsdecode(local)).read_bytes(), history
    assert sorted(other.list(name)) == sorted(os.listdir(tmp_path))


@pytest.mark.parametrize(
    "options",
    [{"encoding": "no-such"}, {"newline": "x"}, {"buffering": 0}, {"encoding": 8}, {"encoding": "hex"}],
    ids=str,
)
def test_wrong_text_argument_fails_as_builtin_but_keeps_the_content(
    options: dict[str, Any], tmp_path: Path, name: str
) -> None:
    dfs.write(name, b"kept")
    assert outcome(dfs.open, name, "w", **options) == outcome(open, tmp_path / "file", "w", **options)
    assert dfs.read(name) == b"kept"


def test_empty_path_is_not_found() -> None:
    for mode in "rwax":
        assert outcome(dfs.open, "", mode) == outcome(open, "", mode)


def test_new_file_honours_the_present_umask(tmp_path: Path, name: str) -> None:
    dfs.session()
    before = os.umask(0o077)
    try:
        open(tmp_path / "file", "w").close()
        dfs.open(name, "w").close()
    finally:
        os.umask(before)
    assert dfs.stat(name).mode == (tmp_path / "file").stat().st_mode & 0o7777 == 0o600
