//! Prints the files of a backup, for `dfs backup --files`. It reads only the metadata.

use super::extract::{resolve, walk};
use super::restore::{check_manifest, writable_view};
use crate::storage::metadata::{self, MetaStore};
use crate::storage::{datadir, disk};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Code, FsError, Result};
use dfs_proto::backup::METADATA;
use serde_json::json;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

/// What to list, and in which format.
pub(crate) struct Listing {
    pub path: PathBuf,
    pub as_json: bool,
}

impl Listing {
    /// Lists a local backup. Returns whether its metadata is intact.
    pub(crate) fn print_local(&self, backup: &Path) -> Result<bool> {
        let _held = datadir::hold(backup)?;
        let view = writable_view(backup)?;
        let path = view.path().join(METADATA);
        let mismatch = check_manifest(backup, &path)?;
        self.print(&metadata::open(&path)?, mismatch)
    }

    /// `problem` is a finding about the metadata as a whole.
    pub(super) fn print(&self, store: &dyn MetaStore, problem: Option<&str>) -> Result<bool> {
        let top = resolve(store, &self.path, problem)?;
        problem.inspect(|problem| eprintln!("metadata: {problem}"));
        let (mut out, mut is_intact) = (BufWriter::new(io::stdout().lock()), problem.is_none());
        let start = PathBuf::from_iter(Path::new("/").join(&self.path).components());
        let mut separator = "[";
        let listed = walk(store, top.ino, &start, &mut |path, attr| match attr {
            Ok(attr) if self.as_json => {
                let before = std::mem::replace(&mut separator, ",");
                write!(out, "{before}\n  {}", as_json(path, &attr)).map_err(output_error)
            }
            Ok(attr) => writeln!(out, "{}", as_line(path, &attr)).map_err(output_error),
            Err(error) => {
                eprintln!("{}: {}", printable(&path.to_string_lossy()), error.message);
                is_intact = false;
                Ok(())
            }
        });
        let end = if self.as_json { "\n]\n" } else { "" };

        match listed
            .and_then(|()| write!(out, "{end}").and_then(|()| out.flush()).map_err(output_error))
        {
            Err(error) if error.code != Code::Interrupted => Err(error),
            _ => Ok(is_intact),
        }
    }
}

/// A reader such as `head` may stop early.
fn output_error(error: io::Error) -> FsError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Code::Interrupted.into(),
        _ => disk::failed("write the list", &error),
    }
}

fn as_line(path: &Path, attr: &Attr) -> String {
    let (date, second) = attr.mtime.date();
    let time = format!("{date} {:02}:{:02}Z", second / 3600, second / 60 % 60);
    let suffix = match attr.kind {
        Kind::Directory if path.parent().is_some() => "/".into(),
        Kind::Symlink => format!(" -> {}", String::from_utf8_lossy(&attr.link_target)),
        _ => String::new(),
    };
    let size = if attr.kind == Kind::File { attr.size.to_string() } else { "-".into() };
    format!("{size:>12}  {time}  {}", printable(&format!("{}{suffix}", path.display())))
}

/// The fields have the names and formats of `dfs stat --json`.
fn as_json(path: &Path, attr: &Attr) -> serde_json::Value {
    json!({
        "path": path.to_string_lossy(),
        "kind": attr.kind.name(),
        "size": attr.size,
        "mode": format!("{:04o}", attr.mode),
        "uid": attr.uid,
        "gid": attr.gid,
        "mtime": attr.mtime.to_string(),
    })
}

/// Escapes control characters, so that a name cannot forge a line or control the terminal.
fn printable(text: &str) -> String {
    let escape = |it: char| if it.is_control() { it.escape_default().collect() } else { vec![it] };
    text.chars().flat_map(escape).collect()
}
