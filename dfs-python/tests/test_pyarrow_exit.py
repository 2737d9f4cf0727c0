"""Programs that exit while pyarrow's worker threads still use their files."""

import pandas
import pytest
from helpers import run

import dfs


@pytest.fixture
def table(name: str) -> str:
    dfs.write(name, pandas.DataFrame({"a": [1], "b": [2]}).to_parquet())
    return name


def test_regression_exit_waits_for_a_pyarrow_thread(table: str) -> None:
    code = f"""
import atexit, ctypes, threading, time, dfs.filesystem, pyarrow.dataset
entered, exiting = threading.Event(), threading.Event()
class Slow(dfs.filesystem.FileSystem):
    def _open(self, path, *arguments, **options):
        file = super()._open(path, *arguments, **options)
        def read(size, read=file.read):
            entered.set()
            exiting.wait()
            time.sleep(0.2)
            print('read')
            return read(size)
        if path.endswith('-slow'):
            file.read = read
        return file
dfs.write({table!r} + '-slow', dfs.read({table!r}))
dataset = pyarrow.dataset.dataset([{table!r}, {table!r} + '-slow'], filesystem=Slow())
scan = dataset.scanner().to_reader()
# This also starts to read the second file in the background.
scan.read_next_batch()
# Like the cleanup after `read_parquet`, the scan has no owner that waits for it.
ctypes.pythonapi.Py_IncRef(ctypes.py_object(scan))
entered.wait()
atexit.register(exiting.set)
"""
    assert set(run(code).split()) == {"read"}


def test_regression_exit_right_after_read_parquet_is_clean(table: str) -> None:
    # Forking saves the time of the imports. Each child shuts its interpreter down.
    code = f"""
import gc, dfs.filesystem, pandas, pyarrow.dataset, pyarrow.parquet
gc.freeze()
for _ in range(30):
    if os.fork() == 0:
        signal.alarm(30)
        pandas.read_parquet({table!r}, filesystem=dfs.filesystem.FileSystem())
        sys.exit()
    print(os.wait()[1])
"""
    assert run(code).split() == ["0"] * 30


def test_native_thread_that_never_ends_does_not_prevent_the_exit() -> None:
    code = """
import _thread, threading, pyarrow
started = threading.Event()
_thread.start_new_thread(lambda: (started.set(), threading.Event().wait()), ())
started.wait()
"""
    assert run(code) == ""
