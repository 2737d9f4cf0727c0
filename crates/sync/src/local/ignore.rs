//! The ignore rules: paths that sync leaves untouched on both sides.
//!
//! The local rule file and the server's both apply. They differ only until the file itself is
//! synchronized, which is when a new machine or a fresh edit needs the rules most. A third file has
//! the rules of this machine, and is never synchronized.

use super::fs::{CONFLICT, Root, Stamp, WORK_DIR, is_absent};
use dfs_core::glob::IgnoreRules;
use dfs_core::sync::above;
use dfs_paths::failure::{Failure, Result};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// The rule file, at the top of the directory.
pub const FILE: &str = ".dfsignore";
/// The rule file of this machine, next to it.
const MACHINE_FILE: &str = ".dfsignore.local";
/// The rule file of the server, in messages.
pub const REMOTE_FILE: &str = ".dfsignore on the server";
/// Largest rule file.
pub const BYTES_MAX: u64 = 1 << 20;

/// The rules of one run.
#[derive(Debug, Default)]
pub struct Ignore {
    sets: Vec<IgnoreRules>,
    /// The local files that were read, and their state at that time.
    sources: Vec<(PathBuf, Option<Stamp>)>,
    /// The inode number and version of the server's rule file at that time.
    pub remote: Option<(u64, u64)>,
    /// The local rules exclude the rule file, so the server's copy does not apply.
    pub is_private: bool,
    /// The local rule file is invalid and must not reach other machines.
    pub is_invalid_locally: bool,
    /// The reason why the rules are unknown. Only the rule file itself is synchronized then.
    pub error: Option<Failure>,
}

impl Ignore {
    /// Reads the local rules.
    pub fn read(root: &Root) -> Ignore {
        let mut rules = Ignore::default();
        match rules.read_file(root, FILE.as_ref()) {
            Ok(set) => rules.sets.push(set),
            Err(failure) => (rules.error, rules.is_invalid_locally) = (Some(failure), true),
        }
        match rules.read_file(root, MACHINE_FILE.as_ref()) {
            Ok(set) => rules.sets.push(set),
            Err(failure) => rules.error = rules.error.take().or(Some(failure)),
        }
        rules.is_private = rules.matches(FILE.as_bytes(), false);
        // Rules that lost a conflict keep protecting their files until the user edits the winner.
        let edited = rules.sources[0].1.map(|stamp| stamp.mtime);
        for name in conflict_copies(root) {
            let copied = stamp(&root.at(&name)).map(|stamp| stamp.ctime);
            if copied >= edited
                && let Ok(set) = rules.read_file(root, &name)
            {
                rules.sets.push(set);
            }
        }
        rules
    }

    fn read_file(&mut self, root: &Root, name: &OsStr) -> Result<IgnoreRules> {
        let path = root.at(name);
        self.sources.push((path.clone(), stamp(&path)));
        let read = path.metadata().and_then(|meta| match meta.is_file() {
            true if meta.len() <= BYTES_MAX => std::fs::read(&path),
            true => Err(io::Error::other("is larger than 1 MiB")),
            false => Err(io::Error::other("is not a regular file")),
        });
        match read {
            Ok(bytes) => parse(&name.to_string_lossy(), &bytes),
            Err(error) if is_absent(&error) => Ok(IgnoreRules::default()),
            Err(error) => Err(Failure::of_system(name.display(), &error)),
        }
    }

    /// Adds the rules of the server, or the reason why they cannot be read.
    pub fn add_remote(&mut self, bytes: Result<Vec<u8>>) {
        match bytes.and_then(|bytes| parse(REMOTE_FILE, &bytes)) {
            Ok(set) => self.sets.push(set),
            Err(failure) => self.error = self.error.take().or(Some(failure)),
        }
    }

    /// Whether the local rule files are unchanged since they were read.
    pub fn is_current(&self) -> bool {
        self.sources.iter().all(|(path, read)| stamp(path) == *read)
    }

    /// Whether a path, or one of its parent directories, is ignored.
    pub fn has(&self, path: &[u8], is_dir: bool) -> bool {
        (self.error.is_some() && path != FILE.as_bytes())
            || ((self.error.is_none() || self.is_private) && self.matches(path, is_dir))
    }

    fn matches(&self, path: &[u8], is_dir: bool) -> bool {
        let matches = |set: &IgnoreRules| {
            let mut steps = above(path).map(|dir| (dir, true)).chain([(path, is_dir)]);
            steps.any(|(path, is_dir)| set.ignores(path, is_dir))
        };
        path.split(|byte| *byte == b'/').any(|name| name.starts_with(WORK_DIR.as_bytes()))
            || path == MACHINE_FILE.as_bytes()
            || self.sets.iter().any(matches)
    }

    /// Whether a path is ignored both as a file and as a directory.
    pub fn has_any_kind(&self, path: &[u8]) -> bool {
        self.has(path, false) && self.has(path, true)
    }
}

fn stamp(path: &std::path::Path) -> Option<Stamp> {
    path.metadata().ok().map(|meta| Stamp::of(&meta))
}

fn conflict_copies(root: &Root) -> Vec<OsString> {
    let prefix = [FILE.as_bytes(), CONFLICT].concat();
    let entries = root.at(".".as_ref()).read_dir().into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name());
    names.filter(|name| name.as_bytes().starts_with(&prefix)).collect()
}

/// Compiles a rule file. An error names the file and the line.
fn parse(file: &str, bytes: &[u8]) -> Result<IgnoreRules> {
    let mut rules = IgnoreRules::default();
    let text = without_bom(bytes);
    let lines = text
        .split(|byte| *byte == b'\n')
        .flat_map(|line| line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b'\r'));
    for (index, line) in lines.enumerate().filter(|(_, line)| !line.starts_with(b"#")) {
        let invalid = |why: &dyn std::fmt::Display| {
            Failure::new(file, format_args!("line {}: {why}", index + 1))
                .hint("no other file is synchronized until the line is corrected")
        };
        let line = str::from_utf8(line).ok().filter(|line| !line.contains('\0'));
        let line = line.ok_or_else(|| invalid(&"is not UTF-8 text"))?;
        rules.add(line).map_err(|error| invalid(&error.message))?;
    }
    Ok(rules)
}

/// Removes a byte order mark, and converts the text to UTF-8 if the mark announces UTF-16.
fn without_bom(bytes: &[u8]) -> Vec<u8> {
    let decoded = |text: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = text.as_chunks().0.iter().map(|pair| unit(*pair)).collect();
        String::from_utf16_lossy(&units).into_bytes()
    };
    match bytes {
        [0xff, 0xfe, text @ ..] => decoded(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => decoded(text, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] | text => text.to_vec(),
    }
}
