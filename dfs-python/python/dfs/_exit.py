"""Saving open files and ending the sessions when a process exits.

A normal interpreter ends its sessions in the native module, after all Python code has run. A
`multiprocessing` worker leaves through `os._exit` or SIGTERM and needs the hooks here.
"""

from __future__ import annotations

import atexit
import os
import signal
import sys
import threading
import traceback
import weakref
from typing import IO, Any

from dfs import _dfs, _native_threads

# Files of this process that are open for writing, by `id`.
_writers: weakref.WeakValueDictionary[int, IO[Any]] = weakref.WeakValueDictionary()
# The process for which `prepare` has run.
_prepared = 0
# Below the priorities of `multiprocessing` itself, so that it runs last.
_EXIT_PRIORITY = -1000


def flush_at_exit(file: IO[Any]) -> None:
    """Flush this file at exit if it is still open then."""
    _writers[id(file)] = file


def _flush_writers() -> None:
    for reference in _writers.valuerefs():
        file = reference()
        try:
            if file is not None:
                file.flush()
        except ValueError:
            pass  # It is closed or detached.
        except OSError:
            print(f"dfs: cannot save {file!r} at exit", file=sys.stderr)
            traceback.print_exc()


def prepare() -> None:
    """Install the exit hooks if this process is a `multiprocessing` worker. Runs before connecting."""
    global _prepared
    if _prepared == os.getpid() or not _is_worker():
        return
    _prepared = os.getpid()
    from multiprocessing import util

    _register_finalizer()
    # A worker that connects while it imports the main module clears its finalizers afterwards.
    util.register_after_fork(_flush_writers, lambda _: _register_finalizer())
    # `Pool.terminate`, which ends every `with Pool()` block, sends SIGTERM to idle workers.
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        _dfs.end_sessions_on_sigterm()


def _is_worker() -> bool:
    process = sys.modules.get("multiprocessing.process")
    if process is None:
        return False
    return process.parent_process() is not None or hasattr(process.current_process(), "_inheriting")


def _register_finalizer() -> None:
    from multiprocessing import util

    util.Finalize(None, _finish_worker, exitpriority=_EXIT_PRIORITY)


def _finish_worker() -> None:
    """End the sessions once the threads have ended that the worker waits for before it exits."""
    this = threading.current_thread()
    others = [t for t in threading.enumerate() if t not in (this, threading.main_thread()) and not t.daemon]

    def finish() -> None:
        for thread in others:
            thread.join()
        _flush_writers()
        _dfs.end_sessions()

    if others:
        threading.Thread(target=finish, daemon=False).start()
    else:
        finish()


atexit.register(_flush_writers)
# Hooks run in reverse order: the threads may still write.
atexit.register(_native_threads.wait_until_idle)
os.register_at_fork(after_in_child=_writers.clear)
