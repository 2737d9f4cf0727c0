//! `dfs du` and `dfs df`

use crate::args::Table;
use clap::Args;
use dfs_core::attr::Kind;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, Ino};
use dfs_paths::client::{Client, Entry, Filter};
use dfs_paths::failure::{ErrorReporter, Failure, Result};
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::path::TreePath;
use dfs_paths::{row, text};
use dfs_proto::v1::{HistoryStatusReq, StatusRep, StoresRep, UsageReq};
use serde_json::json;
use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The errors after which `dfs du` walks the tree. A walk also reports what it can of a directory
/// that may not be searched.
const NO_COUNTS: [Code; 3] = [Code::NotSupported, Code::TooOld, Code::AccessDenied];

/// Longest wait of `dfs df` for a first store, and for the others after the server's start.
const FIRST_STORE_WAIT: Duration = Duration::from_secs(10);
const ALL_STORES_WAIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(200);
/// Longest wait for figures that `dfs df` can do without.
const DETAILS_WAIT: Duration = Duration::from_secs(2);

/// `dfs du`
#[derive(Debug, Args)]
pub struct Du {
    #[command(flatten)]
    pub table: Table,
    /// Walk the tree, which also counts hard links that are charged to other directories
    #[arg(long)]
    pub walk: bool,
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
        self.count(first, Space { bytes: attr.blocks * 512, files: u64::from(!is_dir) });
    }

    fn count(&mut self, name: &[u8], more: Space) {
        for space in [self.entries.entry(name.to_vec()).or_default(), &mut self.sum] {
            space.bytes = space.bytes.saturating_add(more.bytes);
            space.files += more.files;
        }
    }

    /// Reads the server's counts of a directory's entries. Returns false if it has none.
    async fn read_usage(
        &mut self,
        client: &Client,
        dir: &TreePath,
        errors: &mut ErrorReporter,
    ) -> Result<bool> {
        let mut request = UsageReq { user: None, place: Some(dir.place()), cookie: 0 };
        loop {
            let page = match client.history().usage(request.clone()).await {
                Ok(page) => page,
                Err(error) if request.cookie == 0 && NO_COUNTS.contains(&error.code) => {
                    return Ok(false);
                }
                Err(error) => return Err(Failure::of_server(dir, &error)),
            };
            for entry in page.entries {
                self.count(&entry.name, Space { bytes: entry.bytes, files: entry.files });
                if entry.closed {
                    errors.add_denied(dir, &[entry.name.to_vec()])?;
                }
            }
            match page.next {
                0 => return Ok(true),
                next => request.cookie = next,
            }
        }
    }

    async fn walk(
        &mut self,
        client: &Client,
        dir: &TreePath,
        errors: &mut ErrorReporter,
    ) -> Result<()> {
        let mut pages = client.pages(dir, Filter { recursive: true, glob: "" });
        while let Some(page) = pages.next().await? {
            page.entries.iter().for_each(|entry| self.add(entry));
            errors.add_denied(dir, &page.inaccessible)?;
        }
        Ok(())
    }

    /// The entries, the largest last.
    fn by_size(&self) -> Vec<(&[u8], Space)> {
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
    if entry.attr.kind != Kind::Directory {
        usage.add(&Entry { path: vec![], ..entry });
    } else if args.walk || !usage.read_usage(client, &path, &mut errors).await? {
        usage.walk(client, &path, &mut errors).await?;
    }
    let entries = usage.by_size();
    let mut out = Output::default();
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
        out.table(&[Right, Right, Left], &rows)?;
    }
    out.flush()?;
    errors.end()
}

/// The status, and the stores if the caller may list them. Waits for the stores of a new leader.
async fn settled_status(client: &Client) -> Result<(StatusRep, StoresRep)> {
    let (admin, give_up) = (client.admin(), Instant::now() + FIRST_STORE_WAIT);
    loop {
        // First, so that the status includes every store that is listed.
        let stores = timeout(DETAILS_WAIT, admin.stores()).await;
        let stores = stores.ok().and_then(Result::ok).unwrap_or_default();
        let status = admin.status().await?;
        let is_new = Duration::from_millis(status.up_ms) < ALL_STORES_WAIT;
        // Stores that are all being drained have a size of 0.
        let is_known = status.total_bytes > 0 || !stores.stores.is_empty();
        if is_known && (stores.absent.is_empty() || !is_new) {
            return Ok((status, stores));
        }
        if !is_known && Instant::now() >= give_up {
            return Err(Failure::new("df", "the size is not known: no file store has registered")
                .hint("`dfs health` names the missing stores"));
        }
        sleep(POLL).await;
    }
}

/// The stores that should take new data and do not, with their states.
fn impaired_stores(all: &StoresRep) -> BTreeMap<&str, &str> {
    let impaired = all.stores.iter().filter(|store| !store.fault.is_empty() && !store.draining);
    let states =
        impaired.map(|store| (store.address.as_str(), dfs_proto::json::store_state(store)));
    states.chain(all.absent.iter().map(|store| (store.as_str(), "down"))).collect()
}

/// Shows the server's used and free space.
pub async fn df(client: &Client, server: &str, table: Table) -> Result<()> {
    let (status, stores) = Box::pin(settled_status(client)).await?;
    let impaired = impaired_stores(&stores);
    // An earlier release has no history, and a server that waits for its database does not reply.
    let history = timeout(DETAILS_WAIT, client.history().status(HistoryStatusReq::default())).await;
    let is_late = history.is_err();
    let history = history.ok().and_then(|reply| reply.ok().filter(|usage| usage.enabled));
    let (total, free) = (status.total_bytes, status.available_bytes);
    let mut out = Output::default();
    if table.json {
        out.json(&json!([{
            "server": server,
            "total_bytes": total,
            "available_bytes": free,
            "inodes": status.inodes,
            "file_system_id": FileSystemId(status.file_system_id).to_string(),
            "quarantined": status.quarantined,
            "quarantined_bytes": status.quarantined_bytes,
            "live_bytes": history.as_ref().map(|usage| usage.live_bytes),
            "history_bytes": history.as_ref().map(|usage| usage.history_bytes),
            "snapshot_bytes": history.as_ref().map(|usage| usage.snapshot_bytes),
            "trash_bytes": history.as_ref().map(|usage| usage.trash_bytes),
            "impaired_stores": impaired,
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
        out.table(&[Right, Right, Right, Right, Right, Left], &rows)?;
        if let Some(usage) = history {
            let [live, history] = [usage.live_bytes, usage.history_bytes].map(text::size);
            let [snapshots, trash] = [usage.snapshot_bytes, usage.trash_bytes].map(text::size);
            let quarantine = text::size(status.quarantined_bytes);
            out.line(&format!("live {live}, history {history}, snapshots {snapshots}, trash {trash}, quarantine {quarantine}"))?;
        }
        if status.quarantined > 0 {
            let (count, size) = (status.quarantined, text::size(status.quarantined_bytes));
            out.line(&format!("{count} objects in quarantine, {size}"))?;
        }
        if is_late {
            out.line("the server has not reported the size of history; see `dfs health`")?;
        }
        for (store, state) in impaired {
            out.line(&format!("file store {} is {state}; see `dfs health`", store.escape_debug()))?;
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
        assert_eq!((usage.by_size(), usage.sum), (expected.to_vec(), space(7168, 3)));
    }

    #[test]
    fn percent_is_rounded_up() {
        assert_eq!([percent(0, 0), percent(1, 1000), percent(1000, 1000)], [0, 1, 100]);
    }
}
