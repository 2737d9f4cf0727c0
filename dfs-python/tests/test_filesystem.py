"""The server through fsspec: its own tests, and programs that build on it."""

import gzip
import itertools
import pickle
import shutil
from collections.abc import Callable

import fsspec
import pandas as pd
import pyarrow.dataset
import pyarrow.fs
import pytest
from fsspec.tests import abstract
from helpers import requests

import dfs
from dfs.filesystem import FileSystem


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture(scope="class")
    @classmethod
    def fs(cls, server):
        host, port = server.split(":")
        return FileSystem(host, int(port), auto_mkdir=True)

    @pytest.fixture
    def fs_path(self, tmp_path):
        return f"/fsspec/{tmp_path.name}"


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass


def test_parquet_is_written_and_read_by_its_address(server):
    table = pd.DataFrame({"number": range(10_000), "text": [f"row {n}" for n in range(10_000)]})
    url = f"dfs://{server}/tables/all.parquet"
    fsspec.register_implementation("dfs", FileSystem, clobber=True)
    files, path = fsspec.url_to_fs(url)
    files.makedirs("/tables", exist_ok=True)
    table.to_parquet(url)
    assert pd.read_parquet(url).equals(table)
    arrow = pyarrow.fs.PyFileSystem(pyarrow.fs.FSSpecHandler(files))
    found = pyarrow.dataset.dataset(path, filesystem=arrow, format="parquet")
    assert found.to_table(filter=pyarrow.dataset.field("number") >= 9_990).num_rows == 10


@pytest.fixture
def files(name: str) -> FileSystem:
    """Return the default server, with a directory `name` that has the file "a"."""
    fs = FileSystem()
    fs.mkdir(name)
    fs.pipe(f"{name}/a", b"old")
    return fs


def test_regression_recursive_rm_does_not_follow_links(files: FileSystem, name: str) -> None:
    files.makedirs(f"{name}/scratch/sub")
    files.symlink(name, f"{name}/scratch/sub/up")
    files.symlink(name, f"{name}/link")
    dfs.session().symlink("/etc", f"{name}/scratch/absolute")
    files.rm([f"{name}/scratch/**", f"{name}/link/"], recursive=True)
    assert files.find(name, withdirs=True) == [name, f"{name}/a"]


def test_rm_refuses_the_root_and_takes_an_existing_name_literally(files: FileSystem, name: str) -> None:
    for path in ("", "/", f"{name}/.", f"{name}/.."):
        with pytest.raises(ValueError, match="is the root or ends with"):
            files.rm(path, recursive=True)
    files.pipe(f"{name}/[a]", b"")
    files.rm(f"{name}/[a]")
    assert files.ls(name, detail=False) == [f"{name}/a"]


def test_regression_copy_onto_another_name_of_the_file_keeps_it(files: FileSystem, name: str) -> None:
    files.link(f"{name}/a", f"{name}/hard")
    files.symlink(f"{name}/a", f"{name}/soft")
    for target in ("a", "hard", "soft", ""):
        with pytest.raises(shutil.SameFileError):
            files.copy(f"{name}/a", f"{name}/{target}")
    with pytest.raises(TypeError):
        files.pipe(f"{name}/a", "text")
    assert files.cat(f"{name}/a") == b"old"


def test_links_out_of_the_tree_are_listed_and_copied_as_links(files: FileSystem, name: str) -> None:
    dfs.session().symlink("/etc", f"{name}/out")
    assert (files.glob(f"{name}/*"), files.du(name)) == ([f"{name}/a", f"{name}/out"], 3)
    files.copy(name, f"{name}-copy", recursive=True)
    assert files.info(f"{name}-copy/out")["destination"] == "/etc"


def test_mv_into_a_directory_loses_nothing(files: FileSystem, name: str) -> None:
    files.pipe(f"{name}/b", b"b")
    with pytest.raises(FileNotFoundError):
        files.mv(f"{name}/a", f"{name}/into/")
    with pytest.raises(NotADirectoryError):
        files.mv(f"{name}/?", f"{name}/b")
    files.mkdir(f"{name}/into")
    files.mv(f"{name}/?", f"{name}/into")
    files.symlink(f"{name}/into", f"{name}/link")
    for inside in ("into/sub", "link/sub"):
        with pytest.raises(shutil.Error, match="into itself"):
            files.mv(f"{name}/into", f"{name}/{inside}")
    assert files.cat(f"{name}/*/*") == {f"{name}/into/a": b"old", f"{name}/into/b": b"b"}


def test_regression_transaction_changes_all_files_or_none(files: FileSystem, name: str) -> None:
    def change(last: Callable[[], object]) -> None:
        with files.transaction:
            files.copy(f"{name}/a", f"{name}/copy")
            with files.open(f"{name}/a", "r+b") as file:
                file.write(b"O")
            files.open(f"{name}/a", "a").write("er")
            with files.open(f"{name}/packed", "xb", compression="gzip") as file:
                file.write(b"packed")
            last()

    with pytest.raises(ZeroDivisionError):
        change(lambda: 1 / 0)
    assert files.cat(f"{name}/*") == {f"{name}/a": b"old"}
    with pytest.raises(BlockingIOError):
        change(lambda: dfs.write(f"{name}/a", "new"))
    assert files.cat(f"{name}/*") == {f"{name}/a": b"new"}
    change(lambda: None)
    assert (files.cat(f"{name}/a"), files.cat(f"{name}/copy")) == (b"Oewer", b"new")
    assert gzip.decompress(files.cat(f"{name}/packed")) == b"packed"


def test_file_without_autocommit_changes_nothing_until_its_commit(files: FileSystem, name: str) -> None:
    for end, content in [("discard", b"old"), ("commit", b"new")]:
        with files.open(f"{name}/a", "wb", autocommit=False) as file:
            file.write(b"new")
        assert files.cat(f"{name}/a") == b"old"
        getattr(file, end)()
        assert files.cat(f"{name}/a") == content


def test_ranges_are_slices_and_open_files_can_be_pickled(files: FileSystem, name: str) -> None:
    bounds = list(itertools.product([None, -9, -2, 0, 1, 9], repeat=2))
    starts, ends = [start for start, _ in bounds], [end for _, end in bounds]
    assert files.cat_ranges([f"{name}/a"] * len(bounds), starts, ends) == [b"old"[a:b] for a, b in bounds]
    with files.open(f"{name}/a") as file:
        file.read(1)
        with pickle.loads(pickle.dumps(file)) as copy:
            assert (copy.size, copy.read()) == (3, b"ld")


def test_url_names_its_server_or_means_the_default_one(
    files: FileSystem, name: str, server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    fsspec.register_implementation("dfs", FileSystem, clobber=True)
    files.pipe(f"{name}/a?b#c", b"odd")
    url = f"dfs://{server}{name}/a?b#c"
    fs, path = fsspec.url_to_fs(url)
    assert (fs.cat_file(path), fs.unstrip_protocol(path)) == (b"odd", url)
    monkeypatch.setenv("DFS_SERVER", f"{server}{name}")
    with fsspec.open("dfs:///a") as file:
        assert file.read() == b"old"


def test_listing_takes_no_request_per_entry(name: str) -> None:
    with dfs.transaction() as change:
        change.mkdir(name)
        for number in range(1000):
            change.write(f"{name}/{number}", "x")
    for first_without_details in (False, True):
        fs, before = FileSystem(skip_instance_cache=True), requests()
        if first_without_details:
            fs.ls(name, detail=False)
        assert [info["size"] for info in fs.ls(name)] == [1] * 1000
        assert fs.du(name) == 1000
        assert 0 < requests() - before < 100


@pytest.mark.parametrize("cache", ["simplecache", "filecache", "blockcache"])
def test_caching_file_systems_read_through_it(files: FileSystem, name: str, cache: str) -> None:
    with fsspec.filesystem(cache, fs=files).open(f"{name}/a") as file:
        assert file.read() == b"old"


def test_regression_transaction_copies_its_own_writes(files: FileSystem, name: str) -> None:
    with files.transaction:
        files.pipe(f"{name}/a", b"new")
        files.cp(f"{name}/a", f"{name}/copy")
        for change in (lambda: files.mv(name, f"{name}-moved"), lambda: files.rm(f"{name}/a")):
            with pytest.raises(OSError, match="the open transaction has written"):
                change()
    assert files.cat(f"{name}/*") == {f"{name}/a": b"new", f"{name}/copy": b"new"}


def test_regression_empty_destination_is_not_the_root(files: FileSystem, name: str) -> None:
    with pytest.raises(FileNotFoundError):
        files.mv(f"{name}/a", "")
    assert files.cat(f"{name}/a") == b"old"
