//! Calling the library from Python: the GIL, signals, paths and errors.

use dfs_library::{Code, FsError, Result};
use pyo3::exceptions::{PyOSError, PyValueError};
use pyo3::prelude::*;
use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};

thread_local! {
    /// The exception that a signal handler raised during the current call.
    static RAISED: RefCell<Option<PyErr>> = const { RefCell::new(None) };
    /// A signal handler is running in the middle of a call.
    static IN_HANDLER: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` without the GIL. Signal handlers run while it waits, and one that raises an
/// exception ends the call (PEP 475). Failures become an `OSError` with an `errno`.
pub fn wait<T: Send>(py: Python<'_>, work: impl FnOnce() -> Result<T> + Send) -> PyResult<T> {
    let result = py.detach(|| {
        let result = dfs_library::cancellable(run_signal_handlers, work);
        crate::exit::stop_if_terminated();
        result
    });
    match RAISED.take() {
        Some(raised) => Err(raised),
        None => result.map_err(os_error),
    }
}

/// As [`wait`], for work that must not be repeated after an exception. Handlers run afterwards.
pub fn wait_uninterrupted<T: Send>(
    py: Python<'_>,
    work: impl FnOnce() -> Result<T> + Send,
) -> PyResult<T> {
    wait(py, || dfs_library::cancellable(|| false, work))
}

/// Fails if the present call is going to raise the exception of a signal handler.
pub fn check_raised() -> Result<()> {
    match RAISED.with_borrow(Option::is_some) {
        true => Err(Code::Interrupted.into()),
        false => Ok(()),
    }
}

/// Returns whether a handler has raised an exception.
fn run_signal_handlers() -> bool {
    if check_raised().is_ok() {
        let outer = IN_HANDLER.replace(true);
        RAISED.set(Python::try_attach(|py| py.check_signals().err()).flatten());
        IN_HANDLER.set(outer);
    }
    check_raised().is_err()
}

/// Locks a mutex that is held during calls. A signal handler gets an error instead of waiting for
/// the call that it has interrupted.
pub fn lock<T>(mutex: &Mutex<T>) -> Result<MutexGuard<'_, T>> {
    match mutex.try_lock() {
        Ok(guard) => Ok(guard),
        Err(TryLockError::WouldBlock) if IN_HANDLER.get() => {
            Err(FsError::new(Code::Deadlock, "reentrant call from a signal handler"))
        }
        Err(TryLockError::Poisoned(poisoned)) => Ok(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => Ok(mutex.lock().unwrap_or_else(PoisonError::into_inner)),
    }
}

fn os_error(error: FsError) -> PyErr {
    PyOSError::new_err((error.errno(), error.to_string()))
}

/// Converts a `str`, `bytes` or `os.PathLike`.
pub fn to_path(path: &Bound<'_, PyAny>) -> PyResult<PathBuf> {
    let path = path.extract::<PathBuf>().or_else(|_| {
        let bytes = path.py().import("os")?.call_method1("fsencode", (path,))?;
        PyResult::Ok(OsString::from_vec(bytes.extract()?).into())
    })?;
    match path.as_os_str().as_bytes().contains(&0) {
        true => Err(PyValueError::new_err("embedded null byte")),
        false => Ok(path),
    }
}

/// Sets the `filename` of an `OSError` that the library has caused.
pub fn with_filename(error: PyErr, path: &Bound<'_, PyAny>) -> PyErr {
    let value = error.value(path.py());
    // The `TimeoutError` of a signal handler is an `OSError` without an `errno`.
    if value.is_instance_of::<PyOSError>() && value.getattr("errno").is_ok_and(|n| !n.is_none()) {
        let _ = value.setattr("filename", path);
    }
    error
}
