//! What the data folder notes of an import, and what a start does then.
//!
//! ```text
//! unfinished /home/alice\n    its files are being taken in
//! done /home/alice\n          they are there
//! ```

use dfs_core::{Code, FsError, Result};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The file `import` of a data folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// All is there.
    pub done: bool,
    /// The directory.
    pub source: PathBuf,
}

impl Note {
    /// As it is stored.
    pub fn encode(&self) -> Vec<u8> {
        let word: &[u8] = if self.done { b"done " } else { b"unfinished " };
        [word, self.source.as_os_str().as_bytes(), b"\n"].concat()
    }

    /// Reads it. `Invalid` for anything else.
    pub fn decode(bytes: &[u8]) -> Result<Note> {
        let wrong = || FsError::new(Code::Invalid, "the file 'import' of the data folder is none");
        let line = bytes.strip_suffix(b"\n").ok_or_else(wrong)?;
        let (done, source) = match line.strip_prefix(b"done ") {
            Some(source) => (true, source),
            None => (false, line.strip_prefix(b"unfinished ").ok_or_else(wrong)?),
        };
        Ok(Note { done, source: OsStr::from_bytes(source).into() })
    }
}

/// Whether a start takes in the directory that is `wanted`. Errors: `Busy` where another import is not
/// finished, `Exists` where the tree has files that did not come from there.
pub fn imports(note: Option<&Note>, wanted: Option<&Path>, is_empty: bool) -> Result<bool> {
    if let Some(Note { done: false, source }) = note {
        if wanted == Some(source) {
            return Ok(true);
        }
        let source = source.display();
        let text = format!(
            "not all files of {source} are in the data folder yet: start with --import {source}, \
             which goes on, or remove the file 'import' there to serve what there is"
        );
        return Err(FsError::new(Code::Busy, text));
    }
    let Some(wanted) = wanted else { return Ok(false) };
    if note.is_some_and(|note| note.source == wanted) {
        return Ok(false);
    }
    if is_empty {
        return Ok(true);
    }
    let text = "the data folder has files already, and --import fills a new one: start without it \
                and copy with `dfs put`";
    Err(FsError::new(Code::Exists, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_comes_back_whatever_the_directory_is_called() {
        for (done, name) in [(true, &b"/a b"[..]), (false, b"/\xff\n"), (true, b"/done ")] {
            let note = Note { done, source: OsStr::from_bytes(name).into() };
            assert_eq!(Note::decode(&note.encode()).unwrap(), note);
        }
        for broken in [&b""[..], b"done", b"half /a\n", b"done /a"] {
            assert_eq!(Note::decode(broken).unwrap_err().code, Code::Invalid);
        }
    }

    #[test]
    fn import_fills_an_empty_tree_once_and_goes_on_where_it_ended() {
        let (a, b) = (Path::new("/a"), Path::new("/b"));
        let note = |done| Some(Note { done, source: a.into() });
        let code = |note: Option<Note>, wanted, is_empty| {
            imports(note.as_ref(), wanted, is_empty).map_err(|error| error.code)
        };
        assert_eq!(code(None, None, false), Ok(false));
        assert_eq!(code(None, Some(a), true), Ok(true));
        assert_eq!(code(None, Some(a), false), Err(Code::Exists));
        assert_eq!(code(note(false), Some(a), false), Ok(true));
        assert_eq!(code(note(false), Some(b), true), Err(Code::Busy));
        assert_eq!(code(note(false), None, false), Err(Code::Busy));
        assert_eq!(code(note(true), Some(a), false), Ok(false), "the flag may stay");
        assert_eq!(code(note(true), None, false), Ok(false));
        assert_eq!(code(note(true), Some(b), false), Err(Code::Exists));
    }
}
