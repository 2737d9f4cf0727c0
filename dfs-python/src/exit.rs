//! Ending the sessions when the interpreter exits or a worker process is terminated.
//!
//! A session that is left behind delays other clients' writes until its term runs out.
#![allow(unsafe_code)]

use dfs_library::Unsaved;
use nix::errno::Errno;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, kill, sigaction};
use nix::unistd::{Pid, write};
use pyo3::prelude::*;
use std::ffi::c_int;
use std::io::Read;
use std::os::fd::{BorrowedFd, IntoRawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Maximum time by which an unresponsive server can delay termination.
const TERMINATE_MAX: Duration = Duration::from_secs(2);

/// The process that has the thread waiting for SIGTERM. A forked child inherits only the handler.
static PROCESS: AtomicI32 = AtomicI32::new(0);
/// The descriptor that wakes that thread. It is never closed.
static WAKE: AtomicI32 = AtomicI32::new(-1);
static TERMINATED: AtomicBool = AtomicBool::new(false);

/// Ends all sessions after the last Python code has run, which may still use them.
pub fn end_sessions_at_exit() {
    extern "C" fn end() {
        dfs_library::end_sessions(Unsaved::Commit);
    }
    // SAFETY: the caller holds the GIL, and `end` uses no Python API. If the interpreter's table
    // is full, the sessions end when they are dropped or expire.
    unsafe { pyo3::ffi::Py_AtExit(Some(end)) };
}

/// Saves and ends all sessions of this process. A later call connects again.
#[pyfunction]
pub fn end_sessions(py: Python<'_>) {
    py.detach(|| dfs_library::end_sessions(Unsaved::Commit));
}

/// Makes SIGTERM end the sessions before it kills the process. Unlike a handler written in Python,
/// this also works while the main thread is in a long native call.
#[pyfunction]
pub fn end_sessions_on_sigterm() -> PyResult<()> {
    let (wake, mut woken) = UnixStream::pair()?;
    thread::Builder::new().name("dfs-sigterm".to_owned()).spawn(move || {
        if woken.read_exact(&mut [0]).is_ok() {
            terminate();
        }
    })?;
    WAKE.store(wake.into_raw_fd(), Ordering::SeqCst);
    PROCESS.store(Pid::this().as_raw(), Ordering::SeqCst);
    // SA_RESETHAND: the next SIGTERM has its default action.
    let flags = SaFlags::SA_RESETHAND | SaFlags::SA_RESTART;
    let action = SigAction::new(SigHandler::Handler(on_sigterm), flags, SigSet::empty());
    // SAFETY: the handler uses only atomics and async-signal-safe system calls.
    unsafe { sigaction(Signal::SIGTERM, &action) }.map_err(std::io::Error::from)?;
    Ok(())
}

extern "C" fn on_sigterm(_: c_int) {
    let errno = Errno::last_raw();
    // SAFETY: the descriptor is stored before the handler is installed, and stays open.
    let wake = unsafe { BorrowedFd::borrow_raw(WAKE.load(Ordering::SeqCst)) };
    if PROCESS.load(Ordering::SeqCst) != Pid::this().as_raw() || write(wake, &[0]).is_err() {
        let _ = kill(Pid::this(), Signal::SIGTERM);
    }
    Errno::set_raw(errno);
}

fn terminate() {
    TERMINATED.store(true, Ordering::SeqCst);
    let (running, ended) = mpsc::sync_channel::<()>(0);
    let _ = thread::Builder::new().spawn(move || {
        // A file that is still open may be half written.
        dfs_library::end_sessions(Unsaved::Keep);
        drop(running);
    });
    let _ = ended.recv_timeout(TERMINATE_MAX);
    let _ = kill(Pid::this(), Signal::SIGTERM);
}

/// Blocks for good once the process is terminating, so that the program does not act on errors
/// of the ended sessions.
pub fn stop_if_terminated() {
    while TERMINATED.load(Ordering::SeqCst)
        && PROCESS.load(Ordering::SeqCst) == Pid::this().as_raw()
    {
        thread::park();
    }
}
