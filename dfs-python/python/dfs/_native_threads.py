"""Waiting for pyarrow's worker threads before the interpreter shuts down.

The workers release Python files and buffers after the call that used them has returned. CPython
ends a thread that takes the GIL during shutdown with `pthread_exit`, which aborts the process if it
unwinds a C++ destructor. Inside a call of this package the thread blocks instead, and pyarrow then
waits for it forever. See https://github.com/apache/arrow/issues/34314.

pyarrow has no call that waits for its thread pools, so this module observes the threads.
"""

from __future__ import annotations

import os
import sys
import threading
import time

# Maximum time in seconds by which a thread that never becomes idle delays the exit.
_WAIT_MAX = 2.0
_POLL_INTERVAL = 0.001
_TASKS = "/proc/self/task"


def wait_until_idle() -> None:
    """Return when all threads that native code started are asleep outside the interpreter."""
    if "pyarrow" not in sys.modules:
        return
    deadline = time.monotonic() + _WAIT_MAX
    while not _are_idle() and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)


def _are_idle() -> bool:
    own = [thread for thread in threading.enumerate() if not isinstance(thread, threading._DummyThread)]
    ignored = {threading.get_native_id(), *(thread.native_id for thread in own)}
    before = _scheduling(ignored)
    # Unlike `_current_frames`, this includes threads that wait for the GIL or run no Python code.
    in_interpreter = sys._current_exceptions().keys() - {thread.ident for thread in own}
    are_asleep = all(state.startswith(b"State:\tS") for state, *_ in before.values())
    # A scan is not atomic. Equal context switch counts show that no thread ran in between.
    return are_asleep and not in_interpreter and _scheduling(ignored) == before


def _scheduling(ignored: set[int | None]) -> dict[int, list[bytes]]:
    """Return the state and the context switch counts of each thread; nothing without /proc."""
    found = {}
    for task in map(int, os.listdir(_TASKS) if os.path.isdir(_TASKS) else []):
        if task in ignored:
            continue
        try:
            with open(f"{_TASKS}/{task}/status", "rb") as status:
                found[task] = [line for line in status if line.startswith((b"State:", b"voluntary_ctxt"))]
        except (FileNotFoundError, ProcessLookupError):
            pass  # The thread has ended.
    return found
