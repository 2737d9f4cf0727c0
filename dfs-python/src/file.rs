//! An open file with a position, which `dfs.raw` turns into a file object.
//!
//! The `io` buffers call `readinto`, `write_next` and `seek` directly. With Python code in between,
//! a signal handler could raise after a write has happened, and the buffer would write it again.

use crate::call::{check_raised, lock, wait, wait_uninterrupted};
use dfs_library::{Code, FsError, Result};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyMemoryView, PySlice};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An open file.
#[pyclass(frozen)]
pub struct File {
    /// None after the close. Locked only with the GIL, so that a fork never copies it locked.
    file: Mutex<Option<Arc<dfs_library::File>>>,
    position: Mutex<u64>,
    appends: bool,
    used: AtomicBool,
}

impl File {
    pub fn new(file: dfs_library::File, appends: bool) -> File {
        let file = Mutex::new(Some(Arc::new(file)));
        File { file, position: Mutex::new(0), appends, used: AtomicBool::new(false) }
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<dfs_library::File>>> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T: Send>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(&dfs_library::File) -> Result<T> + Send,
    ) -> PyResult<T> {
        let file = self.slot().clone();
        wait(py, || work(&*file.ok_or(Code::BadHandle)?))
    }

    /// The file, or the error of Python's own closed files.
    fn open(&self) -> PyResult<Arc<dfs_library::File>> {
        self.slot().clone().ok_or_else(|| PyValueError::new_err("I/O operation on closed file"))
    }

    /// Runs `work` at the position; it returns the new position and its result. The position stays
    /// if the call raises an exception, so that the call can be repeated.
    fn advance<T>(
        &self,
        file: &dfs_library::File,
        work: impl FnOnce(u64) -> Result<(u64, T)>,
    ) -> Result<T> {
        if !file.is_ours() {
            return Err(FsError::new(Code::NotConnected, "the parent process opened this file"));
        }
        let mut position = lock(&self.position)?;
        let (next, result) = work(*position)?;
        check_raised()?;
        *position = next;
        Ok(result)
    }
}

#[pymethods]
impl File {
    fn read<'py>(
        &self,
        py: Python<'py>,
        count: usize,
        offset: u64,
    ) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(py, &self.with(py, |file| read(file, count, offset))?))
    }

    fn write(&self, py: Python<'_>, data: Vec<u8>, offset: u64) -> PyResult<()> {
        self.with(py, |file| file.write_at(&data, offset))
    }

    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<()> {
        self.used.store(true, Ordering::Relaxed);
        self.with(py, |file| file.set_len(size))
    }

    fn size(&self, py: Python<'_>) -> PyResult<u64> {
        self.with(py, dfs_library::File::size)
    }

    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        self.with(py, dfs_library::File::sync)
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        let file = self.slot().take().filter(|file| file.is_ours());
        wait(py, || file.map_or(Ok(()), |file| file.sync()))
    }

    /// Whether it was opened by the parent of this process.
    fn is_inherited(&self) -> bool {
        self.slot().as_ref().is_some_and(|file| !file.is_ours())
    }

    /// Whether it was read, written or truncated.
    fn is_used(&self) -> bool {
        self.used.load(Ordering::Relaxed)
    }

    /// Reads up to `size` bytes at the position; all that are left if `size` is negative or None.
    #[pyo3(signature = (size=None, /))]
    fn read_next<'py>(&self, py: Python<'py>, size: Option<i64>) -> PyResult<Bound<'py, PyBytes>> {
        let (file, count) = (self.open()?, size.and_then(|size| usize::try_from(size).ok()));
        self.used.store(true, Ordering::Relaxed);
        let work = |at| {
            let bytes = read(&file, count.unwrap_or(usize::MAX), at)?;
            Ok((at + bytes.len() as u64, bytes))
        };
        Ok(PyBytes::new(py, &wait(py, || self.advance(&file, work))?))
    }

    fn readinto(&self, py: Python<'_>, buffer: &Bound<'_, PyAny>) -> PyResult<usize> {
        let room = PyMemoryView::from(buffer)?.call_method1("cast", ("B",))?;
        if room.getattr("readonly")?.is_truthy()? {
            return Err(PyTypeError::new_err("readinto() needs a writable bytes-like object"));
        }
        let bytes = self.read_next(py, Some(room.len()? as i64))?;
        let len = bytes.as_bytes().len();
        room.set_item(PySlice::new(py, 0, len as isize, 1), bytes)?;
        Ok(len)
    }

    /// Writes all of a bytes-like object at the position, or at the end if the file appends.
    fn write_next(&self, py: Python<'_>, data: &Bound<'_, PyAny>) -> PyResult<usize> {
        let copy = PyMemoryView::from(data)?.call_method0("tobytes")?;
        let (file, bytes) = (self.open()?, copy.cast::<PyBytes>()?.as_bytes());
        self.used.store(true, Ordering::Relaxed);
        let moves_to_end = self.appends && !bytes.is_empty();
        let work = |at| {
            file.write_at(bytes, at)?;
            Ok((if moves_to_end { file.size()? } else { at + bytes.len() as u64 }, bytes.len()))
        };
        match self.appends {
            true => wait_uninterrupted(py, || self.advance(&file, work)),
            false => wait(py, || self.advance(&file, work)),
        }
    }

    #[pyo3(signature = (offset, whence=0, /))]
    fn seek(&self, py: Python<'_>, offset: &Bound<'_, PyAny>, whence: i32) -> PyResult<u64> {
        let (file, offset) = (self.open()?, offset.extract()?);
        let work = |at| seek(&file, at, offset, whence).map(|to| (to, to));
        wait(py, || self.advance(&file, work))
    }

    fn tell(&self, py: Python<'_>) -> PyResult<u64> {
        let file = self.open()?;
        wait(py, || self.advance(&file, |at| Ok((at, at))))
    }
}

const SEEK_SET: i32 = 0;
const SEEK_CUR: i32 = 1;
const SEEK_END: i32 = 2;
const SEEK_DATA: i32 = 3;
const SEEK_HOLE: i32 = 4;

/// The position after lseek(2). The whole file counts as data, which that call permits.
fn seek(file: &dfs_library::File, at: u64, offset: i64, whence: i32) -> Result<u64> {
    let invalid = || FsError::new(Code::Invalid, format!("cannot seek({offset}, {whence})"));
    let start = match whence {
        SEEK_SET => 0,
        SEEK_CUR => at,
        SEEK_END => file.size()?,
        SEEK_DATA | SEEK_HOLE => {
            let size = file.size()?;
            let inside = u64::try_from(offset).ok().filter(|offset| *offset < size);
            let inside = inside.ok_or(Code::NoDevice)?;
            return Ok(if whence == SEEK_DATA { inside } else { size });
        }
        _ => return Err(invalid()),
    };
    start.checked_add_signed(offset).filter(|to| i64::try_from(*to).is_ok()).ok_or_else(invalid)
}

/// Reads up to `count` bytes, and allocates only for those that exist.
fn read(file: &dfs_library::File, count: usize, offset: u64) -> Result<Vec<u8>> {
    let left = usize::try_from(file.size()?.saturating_sub(offset)).unwrap_or(usize::MAX);
    let (mut bytes, len) = (Vec::new(), count.min(left));
    let too_large = |_| FsError::new(Code::NoMemory, format!("cannot read {len} bytes"));
    bytes.try_reserve_exact(len).map_err(too_large)?;
    bytes.resize(len, 0);
    let read = file.read_at(&mut bytes, offset)?;
    bytes.truncate(read);
    Ok(bytes)
}
