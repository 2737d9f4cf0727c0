//! Atomic changes of several files.

use crate::call::{lock, to_path, wait};
use dfs_library::{Code, Result};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::sync::Mutex;

/// Changes that are committed atomically. The object is unusable after the commit.
#[pyclass(frozen)]
pub struct Transaction(Mutex<Option<dfs_library::Transaction>>);

impl Transaction {
    pub fn new(transaction: dfs_library::Transaction) -> Transaction {
        Transaction(Mutex::new(Some(transaction)))
    }

    fn with<T: Send>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(&mut dfs_library::Transaction) -> Result<T> + Send,
    ) -> PyResult<T> {
        wait(py, || work(lock(&self.0)?.as_mut().ok_or(Code::BadHandle)?))
    }
}

/// The new content of a file.
#[derive(FromPyObject)]
enum Data {
    Text(String),
    Bytes(Vec<u8>),
}

#[pymethods]
impl Transaction {
    fn read<'py>(&self, py: Python<'py>, path: &Bound<'_, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
        let path = to_path(path)?;
        Ok(PyBytes::new(py, &self.with(py, |all| all.read(path))?))
    }

    fn require(&self, py: Python<'_>, path: &Bound<'_, PyAny>, exists: bool) -> PyResult<()> {
        let path = to_path(path)?;
        self.with(py, |all| all.require(path, exists))
    }

    fn write(&self, py: Python<'_>, path: &Bound<'_, PyAny>, data: Data) -> PyResult<()> {
        let path = to_path(path)?;
        let bytes = match data {
            Data::Text(text) => text.into_bytes(),
            Data::Bytes(bytes) => bytes,
        };
        self.with(py, |all| all.write(path, bytes))
    }

    fn upload(&self, path: &Bound<'_, PyAny>, local: &Bound<'_, PyAny>) -> PyResult<()> {
        let (py, path, local) = (path.py(), to_path(path)?, to_path(local)?);
        self.with(py, |all| all.upload(path, local))
    }

    fn mkdir(&self, py: Python<'_>, path: &Bound<'_, PyAny>) -> PyResult<()> {
        let path = to_path(path)?;
        self.with(py, |all| all.create_dir(path))
    }

    fn remove(&self, py: Python<'_>, path: &Bound<'_, PyAny>) -> PyResult<()> {
        let path = to_path(path)?;
        self.with(py, |all| all.remove(path))
    }

    fn rename(&self, old: &Bound<'_, PyAny>, new: &Bound<'_, PyAny>) -> PyResult<()> {
        let (py, old, new) = (old.py(), to_path(old)?, to_path(new)?);
        self.with(py, |all| all.rename(old, new))
    }

    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        wait(py, || lock(&self.0)?.take().ok_or(Code::BadHandle)?.commit())
    }
}
