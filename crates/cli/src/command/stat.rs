//! `dfs stat`, and the attribute formatting that other commands share.

use crate::args::Table;
use clap::Args;
use dfs_core::attr::{Attr, Kind, S_ISGID, S_ISUID, S_ISVTX};
use dfs_core::hex;
use dfs_paths::client::{AccountNames, Client};
use dfs_paths::failure::{ErrorReporter, Result};
use dfs_paths::output::{Left, Output};
use dfs_paths::path::TreePath;
use dfs_paths::{row, text};
use serde_json::{Value, json};
use std::ffi::OsString;

/// `dfs stat`
#[derive(Debug, Args)]
pub struct Stat {
    #[command(flatten)]
    pub table: Table,
    /// Files and directories on the server
    #[arg(required = true, value_name = "PATH")]
    pub paths: Vec<OsString>,
}

/// Shows the attributes of each path.
pub async fn run(client: &Client, here: &[u8], args: &Stat) -> Result<()> {
    let mut out = Output::default();
    let (mut errors, mut documents) = (ErrorReporter::new(), Vec::new());
    for written in &args.paths {
        let found = async {
            let path = client.resolve(here, written).await?;
            let attr = client.stat(&path).await?.attr;
            Ok((client.owner_names([&attr].into_iter()).await, path, attr))
        };
        match Box::pin(found).await {
            Ok((names, path, attr)) if args.table.json => {
                documents.push(named_json(&names, &path, &attr))
            }
            Ok((names, path, attr)) => show(&mut out, &names, &path, &attr)?,
            Err(failure) => errors.add(failure)?,
        }
    }
    if args.table.json {
        out.json(&documents.into())?;
    }
    out.flush()?;
    errors.end()
}

fn show(out: &mut Output, names: &AccountNames, path: &TreePath, attr: &Attr) -> Result<()> {
    let owner = format!("{} ({})", names.user(attr.uid), attr.uid);
    let group = format!("{} ({})", names.group(attr.gid), attr.gid);
    let size = match attr.kind {
        Kind::Directory => format!("{} entries", attr.size),
        _ => format!("{} bytes, {} on disk", attr.size, text::size(attr.blocks * 512)),
    };
    let mut rows = vec![
        row!["path", out.name(&path.absolute())],
        row!["kind", attr.kind.name()],
        row!["size", size],
        row!["mode", format!("{:04o} ({})", attr.mode, mode(attr))],
        row!["owner", owner],
        row!["group", group],
        row!["links", attr.nlink.to_string()],
        row!["inode", attr.ino.0.to_string()],
        row!["version", attr.content_ver.to_string()],
        row!["modified", attr.mtime.to_string()],
        row!["changed", attr.ctime.to_string()],
        row!["accessed", attr.atime.to_string()],
        row!["created", attr.btime.to_string()],
    ];
    if attr.kind == Kind::Symlink {
        rows.push(row!["target", out.name(&attr.link_target)]);
    }
    out.table(&[Left, Left], &rows)
}

/// Formats type and permissions as ls(1) does: `-rw-r--r--`.
pub fn mode(attr: &Attr) -> String {
    let kind = match attr.kind {
        Kind::File => '-',
        Kind::Directory => 'd',
        Kind::Symlink => 'l',
        Kind::Fifo => 'p',
        Kind::Socket => 's',
        Kind::CharDevice => 'c',
        Kind::BlockDevice => 'b',
    };
    let mut text = String::from(kind);
    for (shift, special, letter) in [(6, S_ISUID, 's'), (3, S_ISGID, 's'), (0, S_ISVTX, 't')] {
        let bits = attr.mode >> shift;
        text.push(if bits & 4 != 0 { 'r' } else { '-' });
        text.push(if bits & 2 != 0 { 'w' } else { '-' });
        text.push(match (attr.mode & special != 0, bits & 1 != 0) {
            (true, true) => letter,
            (true, false) => letter.to_ascii_uppercase(),
            (false, true) => 'x',
            (false, false) => '-',
        });
    }
    text
}

/// Like [`to_json`], with the names of the owner and the group.
pub fn named_json(names: &AccountNames, path: &TreePath, attr: &Attr) -> Value {
    let mut value = to_json(path, attr);
    value["user"] = names.user_name(attr.uid).into();
    value["group"] = names.group_name(attr.gid).into();
    value
}

/// Formats attributes as JSON. A path that is not UTF-8 is also given in hexadecimal.
pub fn to_json(path: &TreePath, attr: &Attr) -> Value {
    let path = path.absolute();
    let mut value = json!({
        "path": String::from_utf8_lossy(&path),
        "kind": attr.kind.name(),
        "size": attr.size,
        "disk_bytes": attr.blocks * 512,
        "mode": format!("{:04o}", attr.mode),
        "uid": attr.uid,
        "gid": attr.gid,
        "links": attr.nlink,
        "inode": attr.ino.0,
        "version": attr.content_ver,
        "mtime": attr.mtime.to_string(),
        "ctime": attr.ctime.to_string(),
        "atime": attr.atime.to_string(),
        "btime": attr.btime.to_string(),
    });
    if str::from_utf8(&path).is_err() {
        value["path_hex"] = hex::encode(&path).into();
    }
    if attr.kind == Kind::Symlink {
        value["target"] = String::from_utf8_lossy(&attr.link_target).into();
    }
    value
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use dfs_core::Ino;
    use dfs_core::time::Timestamp;

    /// Returns attributes with this type and mode.
    pub fn attr(kind: Kind, mode: u32) -> Attr {
        Attr { mode, nlink: 1, ..dfs_core::new_inode::blank(Ino(2), kind, Timestamp::default()) }
    }

    #[test]
    fn mode_is_written_as_by_ls() {
        for (kind, bits, text) in [
            (Kind::File, 0o644, "-rw-r--r--"),
            (Kind::Directory, 0o1777, "drwxrwxrwt"),
            (Kind::File, 0o6711, "-rws--s--x"),
            (Kind::File, 0o7000, "---S--S--T"),
        ] {
            assert_eq!(mode(&attr(kind, bits)), text);
        }
    }

    #[test]
    fn non_utf8_path_is_preserved_in_json() {
        let attr = attr(Kind::File, 0);
        let json = |path: &[u8]| to_json(&TreePath::new(b"", path), &attr);
        assert_eq!(json(b"a\xff")["path_hex"], "2f61ff");
        assert_eq!(json(b"a").get("path_hex"), None);
    }
}
