//! The native part of the Python package `dfs`. `python/dfs/` builds the public API on it.

mod call;
mod exit;
mod file;
mod transaction;

use call::{lock, to_path, wait, with_filename};
use dfs_library::{Access, Attr, Kind, OpenOptions, Result};
use file::File;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use transaction::Transaction;

/// The attributes of a file, directory or symbolic link.
#[pyclass(frozen, get_all)]
struct Stat {
    id: u64,
    is_dir: bool,
    is_file: bool,
    /// The target of a symbolic link.
    target: Option<OsString>,
    size: u64,
    mode: u32,
    nlink: u32,
    uid: u32,
    gid: u32,
    mtime: f64,
    created: f64,
}

impl From<Attr> for Stat {
    fn from(attr: Attr) -> Stat {
        let time = |at: dfs_library::Timestamp| at.seconds as f64 + f64::from(at.nanos) / 1e9;
        Stat {
            id: attr.ino.0,
            is_dir: attr.kind == Kind::Directory,
            is_file: attr.kind == Kind::File,
            target: (attr.kind == Kind::Symlink).then(|| OsString::from_vec(attr.link_target)),
            size: attr.size,
            mode: attr.mode,
            nlink: attr.nlink,
            uid: attr.uid,
            gid: attr.gid,
            mtime: time(attr.mtime),
            created: time(attr.btime),
        }
    }
}

/// A client of a server. It reconnects automatically in a forked child.
#[pyclass(frozen)]
struct Session {
    server: String,
    /// Locked only with the GIL, so that a fork never copies it locked.
    client: Mutex<dfs_library::Session>,
}

impl Session {
    fn slot(&self) -> MutexGuard<'_, dfs_library::Session> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn client(&self, py: Python<'_>) -> PyResult<dfs_library::Session> {
        if !self.slot().is_usable() {
            let mut new = connect(py, &self.server)?;
            let mut client = self.slot();
            // Another thread may have connected meanwhile.
            if !client.is_usable() {
                std::mem::swap(&mut *client, &mut new);
            }
        }
        Ok(self.slot().clone())
    }

    /// Runs a call that concerns a path.
    fn at<T: Send>(
        &self,
        path: &Bound<'_, PyAny>,
        work: impl FnOnce(&dfs_library::Session, &Path) -> Result<T> + Send,
    ) -> PyResult<T> {
        let (native, client) = (to_path(path)?, self.client(path.py())?);
        wait(path.py(), || work(&client, &native)).map_err(|error| with_filename(error, path))
    }
}

fn connect(py: Python<'_>, server: &str) -> PyResult<dfs_library::Session> {
    py.import("dfs._exit")?.call_method0("prepare")?;
    wait(py, || dfs_library::Session::open(server))
}

#[pymethods]
impl Session {
    #[new]
    fn new(py: Python<'_>, server: String) -> PyResult<Session> {
        Ok(Session { client: Mutex::new(connect(py, &server)?), server })
    }

    fn stat(&self, path: &Bound<'_, PyAny>) -> PyResult<Stat> {
        self.at(path, |client, path| client.stat(path)).map(Stat::from)
    }

    fn lstat(&self, path: &Bound<'_, PyAny>) -> PyResult<Stat> {
        self.at(path, |client, path| client.lstat(path)).map(Stat::from)
    }

    fn read<'py>(&self, path: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(path.py(), &self.at(path, |client, path| client.read(path))?))
    }

    fn list(&self, path: &Bound<'_, PyAny>) -> PyResult<Vec<OsString>> {
        self.at(path, |client, path| client.names(path))
    }

    fn entries(&self, path: &Bound<'_, PyAny>) -> PyResult<Vec<(OsString, Stat)>> {
        let entries = self.at(path, |client, path| client.entries(path))?;
        Ok(entries.into_iter().map(|(name, attr)| (name, attr.into())).collect())
    }

    #[pyo3(signature = (path, stripe_width=None))]
    fn create(&self, path: &Bound<'_, PyAny>, stripe_width: Option<u32>) -> PyResult<File> {
        let file = self.at(path, |client, path| match stripe_width {
            None => client.create(path),
            Some(width) => client.create_wide(path, width),
        });
        Ok(File::new(file?, false))
    }

    fn open(&self, path: &Bound<'_, PyAny>, write: bool) -> PyResult<File> {
        let file = self.at(path, |client, path| client.open_file(path, access(write)))?;
        Ok(File::new(file, false))
    }

    /// Opens a file in a mode of Python's `open`, which the caller has validated.
    fn open_mode(&self, path: &Bound<'_, PyAny>, mode: String) -> PyResult<File> {
        let options = OpenOptions {
            read: mode.contains(['r', '+']),
            write: mode.contains(['w', 'a', 'x', '+']),
            append: mode.contains('a'),
            truncate: mode.contains('w'),
            create: mode.contains(['w', 'a']),
            create_new: mode.contains('x'),
        };
        let file = self.at(path, |client, path| client.open_with(path, options))?;
        Ok(File::new(file, options.append))
    }

    fn open_id(&self, py: Python<'_>, id: u64, write: bool) -> PyResult<File> {
        let client = self.client(py)?;
        Ok(File::new(wait(py, || client.open_id(id, access(write)))?, false))
    }

    fn mkdir(&self, path: &Bound<'_, PyAny>) -> PyResult<()> {
        self.at(path, |client, path| client.create_dir(path))
    }

    fn symlink(&self, target: &Bound<'_, PyAny>, path: &Bound<'_, PyAny>) -> PyResult<()> {
        let target = to_path(target)?;
        self.at(path, |client, path| client.symlink(target, path))
    }

    fn link(&self, old: &Bound<'_, PyAny>, new: &Bound<'_, PyAny>) -> PyResult<()> {
        let new = to_path(new)?;
        self.at(old, |client, old| client.hard_link(old, new))
    }

    fn remove(&self, path: &Bound<'_, PyAny>) -> PyResult<()> {
        self.at(path, |client, path| client.remove(path))
    }

    fn rename(&self, old: &Bound<'_, PyAny>, new: &Bound<'_, PyAny>) -> PyResult<()> {
        let new = to_path(new)?;
        self.at(old, |client, old| client.rename(old, new))
    }

    fn chmod(&self, path: &Bound<'_, PyAny>, mode: u32) -> PyResult<()> {
        self.at(path, |client, path| client.set_mode(path, mode))
    }

    fn touch(&self, path: &Bound<'_, PyAny>) -> PyResult<()> {
        self.at(path, |client, path| client.touch(path))
    }

    fn transaction(&self, py: Python<'_>) -> PyResult<Transaction> {
        Ok(Transaction::new(self.client(py)?.transaction()))
    }

    fn watch(&self, path: &Bound<'_, PyAny>) -> PyResult<Watch> {
        self.at(path, |client, path| client.watch(path)).map(|watch| Watch(Mutex::new(watch)))
    }
}

fn access(write: bool) -> Access {
    if write { Access::ReadWrite } else { Access::Read }
}

/// Waits for changes at a path.
#[pyclass(frozen)]
struct Watch(Mutex<dfs_library::Watch>);

#[pymethods]
impl Watch {
    fn changes_within(&self, py: Python<'_>, seconds: f64) -> PyResult<bool> {
        let time = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
        wait(py, || lock(&self.0)?.changes_within(time))
    }
}

#[pymodule]
fn _dfs(module: &Bound<'_, PyModule>) -> PyResult<()> {
    exit::end_sessions_at_exit();
    module.add_function(wrap_pyfunction!(exit::end_sessions, module)?)?;
    module.add_function(wrap_pyfunction!(exit::end_sessions_on_sigterm, module)?)?;
    module.add_class::<Session>()?;
    module.add_class::<File>()?;
    module.add_class::<Stat>()?;
    module.add_class::<Transaction>()?;
    module.add_class::<Watch>()
}
