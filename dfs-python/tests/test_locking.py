"""A file that is open for writing: other clients wait, and see the old content."""

import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from helpers import DEADLINE, next_line, program, run, wait_until

import dfs

# Longer than a server waits for a recalled lease whose holder reports nothing (5 s and 10 s).
PAST_RECALL = 18


@pytest.fixture(scope="module")
def other(server: str) -> dfs.Session:
    return dfs.Session(server)


def test_regression_open_file_is_locked_and_unpublished_until_close(name: str, other: dfs.Session) -> None:
    modes = ["r+", "w", "a", "x"]
    for mode in modes[:-1]:
        dfs.write(name + mode, "old")
    files = [dfs.open(name + mode, mode + "b", buffering=0) for mode in modes]
    for file in files[1:]:
        file.write(b"mine")

    def append(mode: str) -> None:
        writer = other.open_mode(name + mode, "a")
        writer.write_next(b"+theirs")
        writer.close()

    with ThreadPoolExecutor(len(modes)) as threads:
        waiting = [threads.submit(append, mode) for mode in modes]
        end = time.monotonic() + PAST_RECALL
        while time.monotonic() < end:
            assert not any(writer.done() for writer in waiting)
            assert [other.read(name + mode) for mode in modes] == [b"old", b"old", b"old", b""]
            time.sleep(0.2)
        for file in files:
            file.close()
        for writer in waiting:
            writer.result(DEADLINE)
    contents = [other.read(name + mode) for mode in modes]
    assert contents == [b"old+theirs", b"mine+theirs", b"oldmine+theirs", b"mine+theirs"]


def test_only_an_explicit_flush_publishes(name: str, other: dfs.Session) -> None:
    dfs.write(name, "old")
    with dfs.open(name, "w+") as file:
        file.write("new text")
        file.truncate(file.tell() - 5)
        file.seek(0)
        dfs.open(name).close()
        assert (file.read(), other.read(name)) == ("new", b"old")
        file.flush()
        assert other.read(name) == b"new"
    with dfs.open(name, "a", buffering=1) as file:
        file.write(" line\n")
        assert other.read(name) == b"new line\n"


def test_reader_has_the_size_of_the_version_that_it_reads(name: str, other: dfs.Session) -> None:
    dfs.write(name, "short")
    with dfs.open(name, "rb") as file:
        writer = other.open_mode(name, "w")
        writer.write_next(b"much longer")
        writer.close()
        assert (file.seek(-2, os.SEEK_END), file.read()) == (3, b"rt")


def test_killed_writer_that_wrote_nothing_leaves_the_old_content(name: str, tmp_path: Path) -> None:
    dfs.write(name, "old")
    with program(f"file = dfs.open({name!r}, 'w'); print('open'); input()", DFS_CACHE=str(tmp_path)) as child:
        assert next_line(child) == "open"
    # The next program takes over the cache. Its open waits until that is recovered.
    assert run(f"print(dfs.open({name!r}, 'r+').read())", DFS_CACHE=str(tmp_path)) == "old"
    assert dfs.read(name) == b"old"


def test_suspended_writer_loses_the_lock_and_cannot_overwrite_a_newer_version(name: str) -> None:
    dfs.write(name, "0")
    code = f"""
file = dfs.open({name!r}, 'r+'); print(file.read()); input()
try:
    file.seek(0); file.write('stale'); file.close()
except OSError as error:
    print(error.errno)
"""
    with program(code) as child:
        assert next_line(child) == "0"
        child.send_signal(signal.SIGSTOP)
        dfs.write(name, "newer")
        child.send_signal(signal.SIGCONT)
        assert child.communicate("\n", DEADLINE)[0] == "5\n"
    assert dfs.read(name) == b"newer"


def test_lock_survives_a_restart_of_the_server(tmp_path: Path) -> None:
    socket = tmp_path / "s"
    start = [Path(os.environ["DFS_BIN_DIR"], "dfs-server"), "--data", tmp_path / "data"]
    start += ["--listen", f"unix:{socket}"]
    add = """
with dfs.open('count', 'a+') as file:
    file.seek(0); count = len(file.read()); print('open'); input()
    file.write(str(count))
"""
    process = subprocess.Popen(start, stdout=subprocess.DEVNULL)
    try:
        wait_until(socket.exists)
        with program(add, DFS_SERVER=f"unix:{socket}") as first:
            assert next_line(first) == "open"
            process.terminate()
            process.wait(DEADLINE)
            process = subprocess.Popen(start, stdout=subprocess.PIPE, text=True)
            next_line(process)
            with program(add, DFS_SERVER=f"unix:{socket}") as second:
                with pytest.raises(subprocess.TimeoutExpired):
                    second.communicate("\n", PAST_RECALL)
                first.communicate("\n", DEADLINE)
                second.wait(DEADLINE)
        assert run("print(dfs.read('count'))", DFS_SERVER=f"unix:{socket}") == "b'01'"
    finally:
        process.terminate()
        process.communicate(timeout=DEADLINE)
