//! Reading directories.

use super::EntryBuilder;
use super::call::Call;
use crate::attr::{NO_REUSE, file_type};
use crate::process::task_status;
use dfs_client::vfs::{Entry, Found, Listed, Positions, Vfs};
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::dir_mode::DirOpen;
use dfs_core::time::Timestamp;
use dfs_core::{Code, Ino, Result, new_inode};
use fuser::{FileHandle, FopenFlags, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyOpen};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// Entries fetched from the client at a time. A kernel buffer holds 30 to 800; the rest are fetched
/// again.
const PAGE: usize = 256;
/// The same with attributes, which take 152 bytes more each.
const PAGE_PLUS: usize = 128;

/// Each open decides how the kernel caches the listing (`dfs_core::dir_mode`).
pub fn opendir(call: Call<'_>, bits: i32, reply: ReplyOpen) {
    let (vfs, creds, ino) = (call.vfs(), call.creds(), call.ino);
    // A 32-bit program fails on larger positions (EOVERFLOW).
    let positions =
        if task_status::is_32_bit(call.tid) { Positions::Small } else { Positions::Lasting };
    let other_user = (ino == vfs.root() && !call.is_mounter()).then(|| call.creds());
    let work = async move {
        if let Some(creds) = other_user {
            // `df` opens its argument without this flag, and continues after an error.
            let waits = bits & nix::libc::O_DIRECTORY != 0;
            Box::pin(vfs.recheck_root(creds.without_path_check(), waits)).await?;
        }
        vfs.opendir(&creds.for_mount_point(ino).await?, ino, positions).await
    };
    let times = call.driver.relative_times.clone();
    call.for_mount_point().serve(reply, work, move |reply, (fh, open)| {
        times.opened(ino);
        let flags = match open {
            DirOpen::Plain => FopenFlags::empty(),
            DirOpen::Fill => FopenFlags::FOPEN_CACHE_DIR,
            DirOpen::Keep => FopenFlags::FOPEN_CACHE_DIR | FopenFlags::FOPEN_KEEP_CACHE,
        };
        reply.opened(FileHandle(fh), flags);
    });
}

pub fn readdir(call: Call<'_>, fh: u64, after: u64, reply: ReplyDirectory) {
    let (vfs, numbers) = (call.vfs(), call.numbers());
    let work = async move { vfs.readdir(fh, after, PAGE, false).await };
    call.serve(reply, work, move |mut reply, page: Vec<Listed>| {
        for item in &page {
            let (ino, kind) = (numbers.to_kernel(item.ino), file_type(item.kind));
            if reply.add(ino, item.cookie, kind, OsStr::from_bytes(&item.name)) {
                break;
            }
        }
        reply.ok();
    });
}

/// Makes the directory's entries durable, on a server that replies before syncing (PROTOCOL 4.6).
pub fn fsyncdir(call: Call<'_>, fh: u64, reply: ReplyEmpty) {
    let (vfs, dir) = (call.vfs(), call.ino);
    let work = async move { vfs.fsync_directory(dir, fh).await };
    call.serve(reply, work, |reply, ()| reply.ok());
}

/// As readdir, with the attributes of each entry.
pub fn readdirplus(call: Call<'_>, fh: u64, after: u64, reply: ReplyDirectoryPlus) {
    let (vfs, creds, dir, entry_builder) =
        (call.vfs(), call.creds(), call.ino, call.driver.entry_builder());
    let work =
        async move { full_page(&vfs, &creds.without_path_check().await?, dir, fh, after).await };
    call.serve(reply, work, move |mut reply, page: Vec<Listed>| {
        for item in &page {
            if push(&entry_builder, &mut reply, dir, item) {
                break;
            }
        }
        reply.ok();
    });
}

/// The next entries, with attributes for all but `.` and `..`. Uncached entries are looked up, and
/// vanished ones are omitted. Empty only at the end of the directory.
async fn full_page(
    vfs: &Vfs,
    creds: &Credentials,
    dir: Ino,
    fh: u64,
    mut after: u64,
) -> Result<Vec<Listed>> {
    loop {
        let mut page = vfs.readdir(fh, after, PAGE_PLUS, true).await?;
        let Some(last) = page.last() else { return Ok(page) };
        after = last.cookie;
        let is_whole = page.iter().all(|item| item.entry.is_some() || is_dot(item));
        for item in page.iter_mut().filter(|item| item.entry.is_none() && !is_dot(item)) {
            item.entry = match vfs.lookup(creds, dir, &item.name).await {
                Ok(Found::Entry(entry)) => Some(entry),
                Ok(Found::Absent { .. }) => None,
                Err(error) if error.code == Code::NotFound => None,
                // With read but no search permission, show names and types but cache nothing.
                Err(error) if error.code == Code::AccessDenied => unnamed(vfs, item).await?,
                Err(error) => return Err(error),
            };
        }
        page.retain(|item| item.entry.is_some() || is_dot(item));
        if !is_whole {
            // The cached entries may have changed during the lookups.
            page.iter_mut().flat_map(|item| &mut item.entry).for_each(|e| e.ttl = Duration::ZERO);
        }
        if !page.is_empty() {
            return Ok(page);
        }
    }
}

/// The attributes of an inode that the caller may not look up by name; `None` if it is gone.
async fn unnamed(vfs: &Vfs, item: &Listed) -> Result<Option<Entry>> {
    match vfs.getattr(item.ino, None).await {
        Ok(entry) => Ok(Some(Entry { ttl: Duration::ZERO, ..entry })),
        Err(error) if matches!(error.code, Code::NotFound | Code::Stale) => Ok(None),
        // The kernel lists an entry with an impossible size, but ignores its attributes.
        Err(error) if error.code == Code::AccessDenied => {
            let attr = new_inode::blank(item.ino, item.kind, Timestamp::default());
            Ok(Some(Entry { attr: Attr { size: u64::MAX, ..attr }, ttl: Duration::ZERO }))
        }
        Err(error) => Err(error),
    }
}

/// Adds an entry. Returns true if the buffer is full. For `.` and `..` the kernel uses only the
/// inode number.
fn push(
    entry_builder: &EntryBuilder,
    reply: &mut ReplyDirectoryPlus,
    dir: Ino,
    item: &Listed,
) -> bool {
    let name = OsStr::from_bytes(&item.name);
    let (attr, ttl) = match &item.entry {
        Some(entry) => (entry_builder.attr(entry), entry.ttl),
        None => (entry_builder.numbers.bare_attr(item.ino, item.kind), Duration::ZERO),
    };
    let is_full = reply.add(attr.ino, item.cookie, name, &ttl, &attr, NO_REUSE);
    if let Some(entry) = item.entry.as_ref().filter(|_| !is_full) {
        entry_builder.record_name(entry_builder.link(dir, &item.name).as_ref(), entry);
    }
    is_full
}

fn is_dot(item: &Listed) -> bool {
    item.name == b"." || item.name == b".."
}

pub fn releasedir(call: Call<'_>, fh: u64, reply: ReplyEmpty) {
    let vfs = call.vfs();
    call.driver.relative_times.released(call.ino);
    let work = async move {
        vfs.releasedir(fh);
        Ok(())
    };
    call.serve(reply, work, |reply, ()| reply.ok());
}
