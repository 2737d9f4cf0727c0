//! `dfs cache`: inspects and manages the disk caches of local mounts.

mod selection;
mod unused;

use crate::args::Table;
use crate::mount_request::{refusal, request_mount, try_request};
use crate::same_server::select_mounts;
use clap::{Args, Subcommand};
use dfs_core::Code;
use dfs_paths::failure::{ErrorReporter, Failure, Result};
use dfs_paths::mounts::Mount;
use dfs_paths::output::{Left, Output, Right};
use dfs_paths::progress::Progress;
use dfs_paths::{row, text};
use dfs_proto::v1::{
    CacheCheckReq, CacheDropReq, CacheFetchReq, CacheListReq, CachePinReq, CachedFile,
    MountStatusReq, PinnedFile,
};
use selection::Selection;
use serde_json::json;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Maximum number of files in the table. JSON output lists all.
const SHOWN_MAX: usize = 100;

/// `dfs cache`
#[derive(Debug, Args)]
pub struct Cache {
    #[command(subcommand)]
    pub action: Action,
}

/// The subcommands of `dfs cache`.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// List cached files, most recently used first
    Ls {
        /// List only this file or directory tree
        path: Option<PathBuf>,
        #[command(flatten)]
        table: Table,
    },
    /// Download files or directory trees and keep them in the cache
    Pin(Paths),
    /// Unpin files; they stay cached until the space is needed
    Unpin(Paths),
    /// Prefetch files or directory trees into the cache
    Warm(Paths),
    /// Evict cached data, except unsaved data and pinned files
    Drop(Paths),
    /// Verify the checksums of cached data; exit with 1 if any was corrupt
    Check(Paths),
    /// List caches that no mount uses
    Unused(unused::Unused),
}

/// Files and directories in mounts.
#[derive(Debug, Args)]
pub struct Paths {
    /// Files or directories in a mount; the mount point selects its whole cache
    #[arg(required = true, value_name = "PATH")]
    pub paths: Vec<PathBuf>,
}

/// Runs the subcommand. `named` is the server that the user specified, if any.
pub async fn run(args: &Cache, named: Option<&str>) -> Result<()> {
    match &args.action {
        Action::Ls { path, table } => ls(path.as_deref(), *table, named).await,
        Action::Unused(args) => unused::run(args),
        Action::Pin(paths) => for_each_path(paths, pin).await,
        Action::Unpin(paths) => for_each_path(paths, unpin).await,
        Action::Warm(paths) => for_each_path(paths, warm).await,
        Action::Drop(paths) => for_each_path(paths, drop_clean).await,
        Action::Check(paths) => for_each_path(paths, check).await,
    }
}

/// Runs `work` on each path, continuing after failures.
async fn for_each_path(paths: &Paths, work: impl AsyncFn(Selection) -> Result<()>) -> Result<()> {
    let mut errors = ErrorReporter::new();
    for path in &paths.paths {
        errors.take(async { work(Selection::find(path)?).await }.await)?;
    }
    errors.end()
}

async fn pin(selection: Selection) -> Result<()> {
    let files = selection.in_tree().await?;
    let pin = files.iter().map(|file| PinnedFile { ino: file.ino, size: file.size }).collect();
    request_mount(&selection.mount, CachePinReq { pin, unpin: Vec::new() }).await?;
    fetch(&selection.mount, &files).await
}

async fn unpin(selection: Selection) -> Result<()> {
    let files = selection.in_cache().await?;
    let unpin = files.iter().filter(|file| file.pinned).map(|file| file.ino).collect();
    request_mount(&selection.mount, CachePinReq { unpin, pin: Vec::new() }).await.map(drop)
}

async fn warm(selection: Selection) -> Result<()> {
    let files = selection.in_tree().await?;
    let wanted: u64 = files.iter().map(|file| file.size).sum();
    let limit = request_mount(&selection.mount, MountStatusReq {}).await?.limit_bytes;
    if wanted > limit {
        let (wanted, limit) = (text::size(wanted), text::size(limit));
        return Err(selection.failure(format!("needs {wanted}, but the cache limit is {limit}")));
    }
    fetch(&selection.mount, &files).await
}

/// Downloads files into the cache, chunk by chunk. It reports and unpins those that the user of the
/// mount may not read.
async fn fetch(mount: &Mount, files: &[CachedFile]) -> Result<()> {
    let progress = Progress::with_total(files.iter().map(|file| file.size).sum());
    let (mut errors, mut unpin) = (ErrorReporter::new(), Vec::new());
    for file in files {
        let (ino, mut from) = (file.ino, 0);
        loop {
            let next = match try_request(mount, CacheFetchReq { ino, from }).await? {
                Err(error) if error.code == Code::AccessDenied => {
                    let path = mount.local_path(&file.path).unwrap_or_else(|| mount.at.clone());
                    errors.add(Failure::new(text::shown(&path), "permission denied"))?;
                    unpin.push(ino);
                    None
                }
                reply => reply.map_err(|error| refusal(mount, &error))?.next,
            };
            let Some(next) = next else { break };
            progress.add(next - from);
            from = next;
        }
        progress.add(file.size.saturating_sub(from));
    }
    progress.end();
    if !unpin.is_empty() {
        request_mount(mount, CachePinReq { unpin, pin: Vec::new() }).await?;
    }
    errors.end()
}

async fn drop_clean(selection: Selection) -> Result<()> {
    let files = selection.in_cache().await?;
    let pinned = files.iter().filter(|file| file.pinned).count();
    let inos = files.iter().map(|file| file.ino).collect();
    let dropped = request_mount(&selection.mount, CacheDropReq { inos }).await?;
    let stay = if pinned > 0 { format!(", {pinned} pinned files kept") } else { String::new() };
    let mut out = Output::default();
    out.line(&format!("{} evicted{stay}", text::size(dropped.bytes)))?;
    out.flush()
}

async fn check(selection: Selection) -> Result<()> {
    let (mut bytes, mut damaged) = (0, 0);
    // Check the most recently used file last, to preserve the LRU order.
    for file in selection.in_cache().await?.iter().rev().filter(|file| file.bytes > 0) {
        let mut from = Some(0);
        while let Some(at) = from {
            let part =
                request_mount(&selection.mount, CacheCheckReq { ino: file.ino, from: at }).await?;
            (bytes, from) = (bytes + part.bytes, part.next);
            damaged += part.damaged_bytes;
        }
    }
    let mut out = Output::default();
    out.line(&format!("{} checked, {} damaged", text::size(bytes), text::size(damaged)))?;
    out.flush()?;
    match damaged {
        0 => Ok(()),
        _ => Err(selection
            .failure("cached data does not match its checksums")
            .hint("it is downloaded again on the next read; check the disk that holds the cache")),
    }
}

async fn ls(path: Option<&std::path::Path>, table: Table, named: Option<&str>) -> Result<()> {
    let selection = path.map(Selection::find).transpose()?;
    let mounts = match &selection {
        Some(selection) => vec![selection.mount.clone()],
        None => Box::pin(select_mounts(None, named)).await,
    };
    let mut errors = ErrorReporter::new();
    let mut found: Vec<(Mount, CachedFile)> = Vec::new();
    for mount in mounts {
        let listed = match &selection {
            Some(selection) => selection.in_cache().await,
            None => request_mount(&mount, CacheListReq {}).await.map(|list| list.files),
        };
        match listed {
            Ok(mut files) => {
                selection::name(&mount, &mut files, SHOWN_MAX).await;
                found.extend(files.into_iter().map(|file| (mount.clone(), file)));
            }
            Err(failure) => errors.add(failure)?,
        }
    }
    let mut out = Output::default();
    let path = |(mount, file): &(Mount, CachedFile)| mount.local_path(&file.path);
    if table.json {
        let line = |found: &(Mount, CachedFile)| {
            json!({
                "path": path(found).map(|path| path.to_string_lossy().into_owned()),
                "inode": found.1.ino,
                "size": found.1.size,
                "bytes": found.1.bytes,
                "unsaved_bytes": found.1.unsaved_bytes,
                "pinned": found.1.pinned,
            })
        };
        out.json(&found.iter().map(line).collect())?;
    } else {
        let mut rows = vec![row!["HERE", "SIZE", "STATE", "FILE"]];
        for found in found.iter().take(SHOWN_MAX) {
            let name = match path(found) {
                Some(path) => out.name(path.as_os_str().as_bytes()).into_owned(),
                None => format!("inode {}", found.1.ino).into_bytes(),
            };
            let (here, size) = (text::size(found.1.bytes), text::size(found.1.size));
            rows.push(row![here, size, state(&found.1), name]);
        }
        out.table(&[Right, Right, Left, Left], &rows)?;
        if found.len() > SHOWN_MAX {
            out.line(&format!("and {} more: --json lists all", found.len() - SHOWN_MAX))?;
        }
    }
    out.flush()?;
    errors.end()
}

fn state(file: &CachedFile) -> &'static str {
    match (file.unsaved_bytes > 0, file.pinned) {
        (true, true) => "unsaved, pinned",
        (true, false) => "unsaved",
        (false, true) => "pinned",
        (false, false) => "",
    }
}
