//! The import record of a data directory, which decides whether a start imports.
//!
//! ```text
//! unfinished /home/alice\n    the import is in progress
//! done /home/alice\n          the import is complete
//! ```

use dfs_core::{Code, FsError, Result};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The file `import` of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportRecord {
    /// The import is complete.
    pub done: bool,
    /// The source directory.
    pub source: PathBuf,
}

impl ImportRecord {
    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        let word: &[u8] = if self.done { b"done " } else { b"unfinished " };
        [word, self.source.as_os_str().as_bytes(), b"\n"].concat()
    }

    /// Parses the stored form. Fails with `Invalid`.
    pub fn decode(bytes: &[u8]) -> Result<ImportRecord> {
        let wrong = || FsError::new(Code::Invalid, "the data directory's file 'import' is corrupt");
        let line = bytes.strip_suffix(b"\n").ok_or_else(wrong)?;
        let (done, source) = match line.strip_prefix(b"done ") {
            Some(source) => (true, source),
            None => (false, line.strip_prefix(b"unfinished ").ok_or_else(wrong)?),
        };
        Ok(ImportRecord { done, source: OsStr::from_bytes(source).into() })
    }
}

/// Whether this start must import `wanted`. Fails with `Busy` if another import is unfinished, or
/// `Exists` if the file system has files from elsewhere.
pub fn imports(
    record: Option<&ImportRecord>,
    wanted: Option<&Path>,
    is_empty: bool,
) -> Result<bool> {
    if let Some(ImportRecord { done: false, source }) = record {
        if wanted == Some(source) {
            return Ok(true);
        }
        let source = dfs_core::text::quote_path(source);
        let text = format!(
            "the import of {source} is unfinished: start with --import {source} \
             to resume it, or remove the data directory's file 'import' to serve the partial result"
        );
        return Err(FsError::new(Code::Busy, text));
    }
    let Some(wanted) = wanted else { return Ok(false) };
    if record.is_some_and(|record| record.source == wanted) {
        return Ok(false);
    }
    if is_empty {
        return Ok(true);
    }
    let text = "the data directory has files already, and --import needs a new one: start without it \
                and copy with `dfs put`";
    Err(FsError::new(Code::Exists, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_record_round_trips_with_any_path() {
        for (done, name) in [(true, &b"/a b"[..]), (false, b"/\xff\n"), (true, b"/done ")] {
            let record = ImportRecord { done, source: OsStr::from_bytes(name).into() };
            assert_eq!(ImportRecord::decode(&record.encode()).unwrap(), record);
        }
        for broken in [&b""[..], b"done", b"half /a\n", b"done /a"] {
            assert_eq!(ImportRecord::decode(broken).unwrap_err().code, Code::Invalid);
        }
    }

    #[test]
    fn import_fills_an_empty_tree_once_and_resumes() {
        let (a, b) = (Path::new("/a"), Path::new("/b"));
        let record = |done| Some(ImportRecord { done, source: a.into() });
        let code = |record: Option<ImportRecord>, wanted, is_empty| {
            imports(record.as_ref(), wanted, is_empty).map_err(|error| error.code)
        };
        assert_eq!(code(None, None, false), Ok(false));
        assert_eq!(code(None, Some(a), true), Ok(true));
        assert_eq!(code(None, Some(a), false), Err(Code::Exists));
        assert_eq!(code(record(false), Some(a), false), Ok(true));
        assert_eq!(code(record(false), Some(b), true), Err(Code::Busy));
        assert_eq!(code(record(false), None, false), Err(Code::Busy));
        assert_eq!(code(record(true), Some(a), false), Ok(false), "the flag may stay");
        assert_eq!(code(record(true), None, false), Ok(false));
        assert_eq!(code(record(true), Some(b), false), Err(Code::Exists));
    }
}
