//! `dfs du` and `dfs df`

use crate::client::{Client, Entry, Filter};
use crate::failure::{ErrorReporter, Failure, Result};
use crate::output::{Align, Output, Table};
use crate::{row, text};
use clap::Args;
use dfs_core::attr::Kind;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, Ino};
use serde_json::json;
use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;

/// `dfs du`
#[derive(Debug, Args)]
pub struct Du {
    /// Output format.
    #[command(flatten)]
    pub table: Table,
    /// A directory or a file
    #[arg(default_value = ".", hide_default_value = true)]
    pub path: OsString,
}

/// The disk usage of a set of files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Space {
    /// Bytes on disk.
    bytes: u64,
    files: u64,
}

/// Disk usage per entry of one directory.
#[derive(Default)]
struct Usage {
    /// Each entry includes its descendants.
    entries: BTreeMap<Vec<u8>, Space>,
    sum: Space,
    /// The hard-linked files that have been counted.
    counted: HashSet<Ino>,
}

impl Usage {
    fn add(&mut self, entry: &Entry) {
        let attr = &entry.attr;
        let is_dir = attr.kind == Kind::Directory;
        if !is_dir && attr.nlink > 1 && !self.counted.insert(attr.ino) {
            return;
        }
        let first = entry.path.split(|byte| *byte == b'/').next().unwrap_or_default();
        for space in [self.entries.entry(first.to_vec()).or_default(), &mut self.sum] {
            space.bytes += attr.blocks * 512;
            space.files += u64::from(!is_dir);
        }
    }

    /// The entries, the largest last.
    fn ordered(&self) -> Vec<(&[u8], Space)> {
        let mut entries: Vec<_> = self.entries.iter().map(|(n, space)| (&n[..], *space)).collect();
        entries.sort_by_key(|(_, space)| *space);
        entries
    }
}

/// Shows the disk usage of each entry in a directory.
pub async fn du(client: &Client, here: &[u8], args: &Du) -> Result<()> {
    let path = client.resolve(here, &args.path).await?.without_dot();
    let (mut usage, mut errors) = (Usage::default(), ErrorReporter::new());
    let entry = client.stat(&path).await?;
    if entry.attr.kind == Kind::Directory {
        let mut pages = client.pages(&path, Filter { recursive: true, glob: "" });
        while let Some(page) = pages.next().await? {
            page.entries.iter().for_each(|entry| usage.add(entry));
            for closed in &page.inaccessible {
                let failure = Failure::of_server(path.below(closed), &Code::AccessDenied.into());
                errors.add(failure)?;
            }
        }
    } else {
        usage.add(&Entry { path: vec![], ..entry });
    }
    let entries = usage.ordered();
    let mut out = Output::new();
    if args.table.json {
        let line = |(name, space): &(&[u8], Space)| {
            let path = path.below(name).absolute();
            json!({
                "path": String::from_utf8_lossy(&path),
                "disk_bytes": space.bytes,
                "files": space.files,
            })
        };
        out.json(&entries.iter().map(line).collect())?;
    } else {
        let mut rows = vec![row!["SPACE", "FILES", "PATH"]];
        for (name, space) in entries {
            let name = out.name(&path.below(name).written).into_owned();
            rows.push(row![text::size(space.bytes), space.files.to_string(), name]);
        }
        rows.push(row![text::size(usage.sum.bytes), usage.sum.files.to_string(), "total"]);
        out.table(&[Align::Right, Align::Right, Align::Left], &rows)?;
    }
    out.flush()?;
    errors.end()
}

/// Shows the server's used and free space.
pub async fn df(client: &Client, server: &str, table: Table) -> Result<()> {
    let status = client.status().await?;
    let (total, free) = (status.total_bytes, status.available_bytes);
    let mut out = Output::new();
    if table.json {
        out.json(&json!([{
            "server": server,
            "total_bytes": total,
            "available_bytes": free,
            "inodes": status.inodes,
            "file_system_id": FileSystemId(status.file_system_id).to_string(),
            "quarantined": status.quarantined,
            "quarantined_bytes": status.quarantined_bytes,
        }]))?;
    } else {
        let used = total.saturating_sub(free);
        let rows = [
            row!["SIZE", "USED", "FREE", "USE", "INODES", "SERVER"],
            row![
                text::size(total),
                text::size(used),
                text::size(free),
                format!("{}%", percent(used, total)),
                status.inodes.to_string(),
                server,
            ],
        ];
        use Align::{Left, Right};
        out.table(&[Right, Right, Right, Right, Right, Left], &rows)?;
        if status.quarantined > 0 {
            let (count, size) = (status.quarantined, text::size(status.quarantined_bytes));
            out.line(&format!("{count} objects in quarantine, {size}"))?;
        }
    }
    out.flush()
}

/// Rounds up, as df(1) does.
fn percent(part: u64, all: u64) -> u128 {
    (u128::from(part) * 100).div_ceil(u128::from(all.max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::stat::tests::attr;
    use dfs_core::attr::Attr;

    #[test]
    fn usage_counts_a_file_with_two_names_once() {
        let entry = |path: &str, ino, nlink, blocks| Entry {
            path: path.into(),
            attr: Attr { ino: Ino(ino), nlink, blocks, ..attr(Kind::File, 0) },
        };
        let mut usage = Usage::default();
        for entry in [
            entry("big/a", 1, 2, 8),
            entry("small", 2, 1, 2),
            entry("big/b/c", 3, 1, 4),
            entry("other", 1, 2, 8),
        ] {
            usage.add(&entry);
        }
        let space = |bytes, files| Space { bytes, files };
        let expected = [(&b"small"[..], space(1024, 1)), (b"big", space(6144, 2))];
        assert_eq!((usage.ordered(), usage.sum), (expected.to_vec(), space(7168, 3)));
    }

    #[test]
    fn percent_is_rounded_up() {
        assert_eq!([percent(0, 0), percent(1, 1000), percent(1000, 1000)], [0, 1, 100]);
    }
}
