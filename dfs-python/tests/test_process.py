"""File objects and sessions with threads, garbage collection, signals, forks and exits."""

import errno
import gc
import json
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from helpers import DEADLINE, command, next_line, program, run

import dfs

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")


@pytest.fixture(scope="module")
def other(server: str) -> dfs.Session:
    return dfs.Session(server)


def test_regression_threads_that_append_lose_nothing(name: str) -> None:
    # Some records are larger than the buffer and than one request.
    records = [b"%d" % n + b"." * (3 << 20 if n % 50 == 0 else 0) + b"\n" for n in range(200)]

    def append(record: bytes) -> None:
        with dfs.open(name, "ab") as file:
            file.write(record)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(append, records))
    assert sorted(dfs.read(name).splitlines(keepends=True)) == sorted(records)


def test_regression_threads_that_create_one_file_all_write_it(name: str) -> None:
    start = threading.Barrier(8, timeout=DEADLINE)

    def append(path: str) -> None:
        start.wait()
        with dfs.open(path, "ab", buffering=0) as file:
            file.write(b"x")

    with ThreadPoolExecutor(8) as threads:
        for path in (f"{name}-{number}" for number in range(150)):
            list(threads.map(append, [path] * 8))
            assert dfs.read(path) == b"x" * 8


@pytest.mark.parametrize(("mode", "buffering"), [("wb", 0), ("wb", 16), ("w", 16)])
def test_threads_that_share_a_file_lose_nothing(name: str, mode: str, buffering: int) -> None:
    lines = [f"{n:0100}\n" for n in range(2000)]
    with dfs.open(name, mode, buffering) as file, ThreadPoolExecutor(8) as threads:
        list(threads.map(file.write, [line.encode() for line in lines] if "b" in mode else lines))
    assert sorted(dfs.read(name).decode().splitlines(keepends=True)) == lines


def test_regression_dropped_file_is_saved_and_closed(name: str, other: dfs.Session) -> None:
    for text in ("dropped", ""):
        dfs.open(name, "w").write(text)
        assert other.read(name) == text.encode()
    dfs.close(name)
    cycle: list[Any] = [dfs.open(name, "w")]
    cycle[0].write("in a cycle")
    cycle.append(cycle)
    del cycle
    gc.collect()
    assert other.read(name) == b"in a cycle"
    other.open(name, True).close()
    assert (dfs.open(name).read(), dfs.read(name)) == ("in a cycle", b"in a cycle")


def test_file_that_is_used_by_name_stays_open_without_its_object(name: str, other: dfs.Session) -> None:
    dfs.write(name, "old")
    dfs.open(name, "w")
    dfs.write(name, "one ")
    gc.collect()
    dfs.write(name, "two")
    assert other.read(name) == b"old"
    dfs.close(name)
    assert other.read(name) == b"one two"


def test_wrong_content_does_not_empty_the_file(name: str) -> None:
    dfs.write(name, "kept")
    with pytest.raises(TypeError):
        dfs.write(name, 5)
    with pytest.raises(UnicodeError):
        dfs.write(name, "\udcff")
    with pytest.raises(TypeError):
        dfs.store(dfs.stat(name).id, "text")
    assert dfs.read(name) == b"kept"


@pytest.mark.parametrize("path", ["/", "", "{}/.", "{}/sub/.."], ids=["root", "empty", "dot", "dots"])
def test_path_without_a_last_name_is_not_removed(name: str, path: str) -> None:
    dfs.mkdir(name)
    for remove in (dfs.remove, dfs.session().transaction().remove):
        with pytest.raises(OSError, match="is the root or ends with") as raised:
            remove(path.format(name))
        assert raised.value.errno == errno.EINVAL
    assert dfs.stat(name).is_dir


@pytest.mark.parametrize("call", ["dfs.open(name, 'a')", "dfs.watch(name).changes_within(float('inf'))"])
def test_handlers_run_while_a_call_waits_and_an_exception_ends_it(name: str, call: str) -> None:
    code = f"""
name, alarms = {name!r}, []
def handle(*_):
    alarms.append(dfs.stat(name).size)
    if len(alarms) == 3:
        raise KeyboardInterrupt
    signal.setitimer(signal.ITIMER_REAL, 0.2)
dfs.stat(name)
signal.signal(signal.SIGALRM, handle)
signal.setitimer(signal.ITIMER_REAL, 0.2)
try:
    {call}
except KeyboardInterrupt:
    print(alarms)
"""
    with dfs.open(name, "w"):
        assert run(code) == "[0, 0, 0]"


@pytest.mark.parametrize("mode", ["wb", "ab"])
def test_exception_of_a_handler_does_not_repeat_buffered_data(name: str, mode: str) -> None:
    code = f"""
armed = False
def handle(*_):
    global armed
    if armed:
        armed = False
        raise KeyError
signal.signal(signal.SIGALRM, handle)
signal.setitimer(signal.ITIMER_REAL, 0.0003, 0.0003)
with dfs.open({name!r}, {mode!r}) as file:
    for number in range(300):
        file.write(b'%d ' % number)
        try:
            armed = True
            file.flush()
            armed = False
        except KeyError:
            pass
signal.setitimer(signal.ITIMER_REAL, 0)
"""
    run(code)
    assert dfs.read(name).split() == [b"%d" % number for number in range(300)]


def sessions() -> set[Any]:
    listed = json.loads(command("clients", "--json"))
    return {client["session"] for client in listed}


def test_exit_saves_open_files_and_ends_the_sessions(name: str) -> None:
    before = sessions()
    code = f"""
import ctypes, dfs.filesystem
leaked = [dfs.open({name!r}, 'w'), dfs.filesystem.FileSystem()]
leaked[0].write('at exit')
ctypes.pythonapi.Py_IncRef(ctypes.py_object(leaked))
"""
    run(code)
    assert sessions() <= before
    assert dfs.read(name) == b"at exit"


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
@pytest.mark.parametrize("end", ["close", "terminate"])
def test_regression_finished_workers_leave_no_sessions(name: str, method: str, end: str) -> None:
    dfs.write(name, "read by workers")
    before = sessions()
    code = f"""
import multiprocessing
dfs.session()
pool = multiprocessing.get_context({method!r}).Pool(2)
pool.map(dfs.read, [{name!r}] * 8)
pool.{end}()
pool.join()
"""
    run(code)
    assert sessions() <= before


def test_terminated_worker_dies_of_the_signal_and_publishes_nothing(name: str, tmp_path: Path) -> None:
    dfs.write(name, "old")
    code = f"""
import multiprocessing
def work(ready):
    file = dfs.open({name!r}, 'wb', buffering=0)
    file.write(b'half')
    ready.set()
    sum(range(10**15))
context = multiprocessing.get_context('fork')
ready = context.Event()
worker = context.Process(target=work, args=[ready])
worker.start(); ready.wait(); worker.terminate(); worker.join()
print(worker.exitcode)
"""
    assert run(code, DFS_CACHE=str(tmp_path)) == str(-signal.SIGTERM)
    assert dfs.read(name) == b"old"


def test_forked_child_leaves_the_open_files_of_its_parent_alone(name: str) -> None:
    code = f"""
sys.stderr = sys.stdout
file = dfs.open({name!r}, 'a')
file.write('once')
if os.fork() == 0:
    print(dfs.read({name!r}))
    sys.exit()
os.wait()
file.close()
"""
    with program(code) as child:
        assert (next_line(child), child.communicate(timeout=DEADLINE)[0]) == ("b''", "")
    assert dfs.read(name) == b"once"
