//! `libdfs_pfs`: the C API of `include/pfs.h`. [`client`] implements the calls; this file converts
//! arguments and errors.
#![allow(unsafe_code)]

mod client;

use client::Client;
use dfs_library::{Code, FsError, Result};
use nix::errno::Errno;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

static CLIENT: Mutex<Option<Arc<Client>>> = Mutex::new(None);

unsafe extern "C" {
    /// atexit(3): registers a function that runs at normal program exit.
    safe fn atexit(function: extern "C" fn()) -> c_int;
}

/// `struct pfs_metadata`.
#[repr(C)]
pub struct Metadata {
    filename: [c_char; 256],
    file_size: u64,
    ctime: i64,
    mtime: i64,
    stripe_width: c_int,
}

/// Runs a call and converts an error or panic into -1 and `errno`.
fn ffi_call(work: impl FnOnce() -> Result<c_int>) -> c_int {
    let done = catch_unwind(AssertUnwindSafe(work));
    let error = match done {
        Ok(Ok(value)) => return value,
        Ok(Err(error)) => error,
        Err(_) => Code::Io.into(),
    };
    Errno::from_raw(error.errno()).set();
    -1
}

fn client_slot() -> MutexGuard<'static, Option<Arc<Client>>> {
    CLIENT.lock().unwrap_or_else(PoisonError::into_inner)
}

fn client() -> Result<Arc<Client>> {
    let missing = || FsError::new(Code::NotConnected, "pfs_initialize was not called");
    client_slot().clone().ok_or_else(missing)
}

/// Ends the session at exit, so that other clients do not wait for its leases to expire.
extern "C" fn end() {
    ffi_call(|| {
        // First, because this thread can no longer make the calls that close the descriptors.
        dfs_library::end_sessions(dfs_library::Unsaved::Commit);
        let client = client_slot().take();
        drop(client);
        Ok(0)
    });
}

fn invalid(what: &str) -> FsError {
    FsError::new(Code::Invalid, what)
}

/// # Safety
/// `text` is null or a C string.
unsafe fn text<'a>(text: *const c_char) -> Result<&'a str> {
    if text.is_null() {
        return Err(invalid("the name is null"));
    }
    // SAFETY: the caller guarantees that `text` is a C string.
    let text = unsafe { CStr::from_ptr(text) };
    text.to_str().map_err(|_| invalid("the name is not valid UTF-8"))
}

/// Validates a buffer and offset, and caps the length at `INT_MAX`. Errors: `Invalid`.
fn span(buf: *const c_void, num_bytes: usize, offset: i64) -> Result<(usize, u64)> {
    if buf.is_null() && num_bytes > 0 {
        return Err(invalid("the buffer is null"));
    }
    let offset = u64::try_from(offset).map_err(|_| invalid("the offset is negative"))?;
    Ok((num_bytes.min(c_int::MAX as usize), offset))
}

/// See `pfs.h`.
#[unsafe(no_mangle)]
pub extern "C" fn pfs_initialize() -> c_int {
    ffi_call(|| {
        let mut present = client_slot();
        if let Some(client) = present.as_ref().filter(|client| client.is_ours()) {
            return Ok(client.id());
        }
        let client = Client::start()?;
        let id = client.id();
        *present = Some(Arc::new(client));
        atexit(end);
        Ok(id)
    })
}

/// See `pfs.h`.
///
/// # Safety
/// `filename` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pfs_create(filename: *const c_char, stripe_width: c_int) -> c_int {
    // SAFETY: the caller guarantees that `filename` is a C string.
    ffi_call(|| client()?.create(unsafe { text(filename) }?, stripe_width).map(|()| 0))
}

/// See `pfs.h`.
///
/// # Safety
/// `filename` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pfs_open(filename: *const c_char, mode: c_int) -> c_int {
    // SAFETY: the caller guarantees that `filename` is a C string.
    ffi_call(|| client()?.open(unsafe { text(filename) }?, mode))
}

/// See `pfs.h`.
///
/// # Safety
/// `buf` has room for `num_bytes`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pfs_read(
    fd: c_int,
    buf: *mut c_void,
    num_bytes: usize,
    offset: i64,
) -> c_int {
    ffi_call(|| {
        let (length, offset) = span(buf, num_bytes, offset)?;
        let buffer = match length {
            0 => &mut [][..],
            // SAFETY: the caller guarantees that `buf` is writable for `num_bytes`.
            _ => unsafe { std::slice::from_raw_parts_mut(buf.cast::<u8>(), length) },
        };
        client()?.read(fd, buffer, offset).map(|read| read as c_int)
    })
}

/// See `pfs.h`.
///
/// # Safety
/// `buf` is readable for `num_bytes`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pfs_write(
    fd: c_int,
    buf: *const c_void,
    num_bytes: usize,
    offset: i64,
) -> c_int {
    ffi_call(|| {
        let (length, offset) = span(buf, num_bytes, offset)?;
        let bytes = match length {
            0 => &[][..],
            // SAFETY: the caller guarantees that `buf` is readable for `num_bytes`.
            _ => unsafe { std::slice::from_raw_parts(buf.cast::<u8>(), length) },
        };
        client()?.write(fd, bytes, offset).map(|()| length as c_int)
    })
}

/// See `pfs.h`.
#[unsafe(no_mangle)]
pub extern "C" fn pfs_fsync(fd: c_int) -> c_int {
    ffi_call(|| client()?.sync(fd).map(|()| 0))
}

/// See `pfs.h`.
#[unsafe(no_mangle)]
pub extern "C" fn pfs_close(fd: c_int) -> c_int {
    ffi_call(|| client()?.close(fd).map(|()| 0))
}

/// See `pfs.h`.
///
/// # Safety
/// `filename` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pfs_delete(filename: *const c_char) -> c_int {
    // SAFETY: the caller guarantees that `filename` is a C string.
    ffi_call(|| client()?.delete(unsafe { text(filename) }?).map(|()| 0))
}

/// See `pfs.h`.
///
/// # Safety
/// `meta_data` has room for a `struct pfs_metadata`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pfs_fstat(fd: c_int, meta_data: *mut Metadata) -> c_int {
    ffi_call(|| {
        if meta_data.is_null() {
            return Err(invalid("meta_data is null"));
        }
        let found = client()?.stat(fd)?;
        let mut filename = [0; 256];
        // The last byte stays zero.
        for (to, byte) in filename[..255].iter_mut().zip(found.name.bytes()) {
            *to = byte as c_char;
        }
        let metadata = Metadata {
            filename,
            file_size: found.attr.size,
            ctime: found.attr.ctime.seconds,
            mtime: found.attr.mtime.seconds,
            stripe_width: found.width,
        };
        // SAFETY: the caller guarantees that `meta_data` is writable.
        unsafe { meta_data.write(metadata) };
        Ok(0)
    })
}
