"""Files through the functions of the package."""

import io
import multiprocessing
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import dfs


def test_stripe_width_is_limited_by_the_number_of_stores():
    dfs.create("narrow", stripe_width=1)
    assert dfs.read("narrow") == b""
    with pytest.raises(FileExistsError):
        dfs.create("narrow")
    with pytest.raises(OSError, match="stripe width 2 is not between 1 and 1"):
        dfs.create("wide", 2)


def test_file_object_supports_the_standard_methods():
    with dfs.open("lines", "w") as file:
        file.write("eins\nzwei\nünf\n")
    with dfs.open("lines") as file:
        assert list(file) == ["eins\n", "zwei\n", "ünf\n"]
    with dfs.open("lines", "rb") as file:
        buffer = bytearray(4)
        assert (file.seek(5), file.readinto(buffer), bytes(buffer)) == (5, 4, b"zwei")
        assert file.seek(-2, io.SEEK_END) == 13
        assert file.read() == b"f\n"
        with pytest.raises(io.UnsupportedOperation):
            file.write(b"x")
    with dfs.open("lines", "r+b") as file:
        file.write(b"EINS")
        file.seek(9)
        assert file.truncate() == 9
    with dfs.open("lines", "a") as file:
        file.write("!")
    assert dfs.read("lines") == b"EINS\nzwei!"
    with pytest.raises(FileExistsError):
        dfs.open("lines", "x")
    with pytest.raises(FileNotFoundError):
        dfs.open("missing")
    with pytest.raises(ValueError, match="invalid mode"):
        dfs.open("lines", "rw")


def test_functions_by_name_use_the_position_of_an_open_file():
    dfs.write("named", b"0123456789")
    dfs.open("named", "rb")
    assert (dfs.read("named", 3), dfs.read("named", 3), dfs.read("named")) == (b"012", b"345", b"6789")
    dfs.close("named")
    assert dfs.read("named", 3) == b"012"
    with pytest.raises(ValueError, match="not open"):
        dfs.close("named")


def test_files_are_fetched_and_stored_by_their_number():
    dfs.write("numbered", b"old and long")
    number = dfs.stat("numbered").id
    assert dfs.fetch(number) == b"old and long"
    assert dfs.fetch(number, "w") == b"old and long"
    dfs.store(number, b"new")
    dfs.rename("numbered", "renamed")
    assert dfs.fetch(number) == dfs.read("renamed") == b"new"


def test_second_writer_waits_and_its_change_wakes_a_watch():
    dfs.write("shared", b"first")
    watch = dfs.watch("shared")
    code = "import dfs; dfs.stat('shared'); print('ready', flush=True); dfs.write('shared', b'second')"
    with dfs.open("shared", "r+b") as file:
        file.write(b"FIRST")
        file.flush()
        other = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE)
        assert other.stdout.readline() == b"ready\n"
        ended = threading.Thread(target=other.wait)
        ended.start()
        ended.join(0.5)
        assert ended.is_alive()
    ended.join(60)
    assert other.returncode == 0
    assert watch.changes_within(10)
    assert dfs.read("shared") == b"second"


def test_directories_are_made_listed_and_removed():
    dfs.mkdir("folder")
    dfs.write("folder/file", b"")
    assert (dfs.listdir("folder"), dfs.stat("folder").is_dir) == (["file"], True)
    with pytest.raises(OSError, match="not empty"):
        dfs.remove("folder")
    dfs.remove("folder/file")
    dfs.remove("folder")
    assert "folder" not in dfs.listdir()


def test_example_adds_a_line():
    example = Path(__file__).parents[2] / "examples" / "notes.py"
    for line in ("one", "two"):
        done = subprocess.run([sys.executable, example, "notes", line], stdout=subprocess.PIPE, check=True)
    assert done.stdout == b"one\ntwo\n"


def test_child_process_has_a_session_of_its_own():
    dfs.write("parent", b"by the parent")
    with multiprocessing.get_context("fork").Pool(2) as pool:
        assert pool.map(dfs.read, ["parent"] * 4) == [b"by the parent"] * 4
    assert dfs.read("parent") == b"by the parent"


def test_transaction_is_atomic():
    dfs.write("total", "7")
    with dfs.transaction() as change:
        change.mkdir("ledger")
        change.write("ledger/old", change.read("total"))
        change.write("total", "8")
        assert dfs.read("total") == b"7"
    assert (dfs.read("total"), dfs.read("ledger/old")) == (b"8", b"7")


def test_failed_or_conflicting_transaction_changes_nothing():
    def change(between):
        with dfs.transaction() as change:
            change.write("copy", change.read("counted"))
            between()

    dfs.write("counted", "1")
    with pytest.raises(ZeroDivisionError):
        change(lambda: 1 / 0)
    with pytest.raises(OSError, match="'/counted' has changed"):
        change(lambda: dfs.write("counted", "2"))
    assert "copy" not in dfs.listdir()
    change(lambda: None)
    assert dfs.read("copy") == b"2"


def test_own_write_invalidates_the_memory_cache():
    dfs.write("own", b"old")
    assert dfs.read("own") == b"old"
    file = dfs.session().open("own", True)
    for text in (b"new", b"NEW"):
        file.write(text, 0)
        assert dfs.read("own") == text
    file.close()
    assert dfs.read("own") == b"NEW"


def test_snapshot_is_readable_but_not_writable(name):
    dfs.mkdir(name)
    dfs.write(f"{name}/f", "old")
    command = Path(os.environ["DFS_BIN_DIR"], "dfs")
    subprocess.run([command, "snapshot", "create", name, "s"], check=True, timeout=60)
    dfs.write(f"{name}/f", "new")
    assert dfs.listdir(f"{name}/.snapshots") == ["s"]
    with dfs.open(f"{name}/.snapshots/s/f") as file:
        assert file.read() == "old"
    with pytest.raises(OSError, match=r"[Rr]ead-only"):
        dfs.open(f"{name}/.snapshots/s/f", "w")
