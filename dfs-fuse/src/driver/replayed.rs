//! Answers the requests of the thread that raises events. None of them may change anything.
//!
//! [`call`](super::call) refuses all its requests except reads of names and
//! attributes. The functions here answer before that, and send no change. Those that return the
//! reply, or no answer, leave it to the normal handler.

use super::call::{Call, Fail};
use crate::attr::{NO_ATTR, NO_REUSE};
use crate::events::{Answer, Events, is_stand_in};
use dfs_client::vfs::Found;
use dfs_core::event::Link;
use dfs_core::name::Name;
use dfs_core::{Code, Ino};
use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, INodeNo, ReplyAttr, ReplyEmpty, ReplyEntry,
    ReplyOpen,
};
use std::time::Duration;

/// The handle of a replayed open. The client never issues it.
pub(super) const HANDLE: u64 = u64::MAX;

pub(super) fn link(dir: Ino, name: &[u8]) -> Option<Link> {
    Some(Link { dir, name: Name::new(name).ok()? })
}

/// The attributes of a stand-in, which belongs to the caller.
pub(super) fn stand_in(call: &Call<'_>, ino: Ino) -> Option<FileAttr> {
    let (kind, perm) = match is_stand_in(ino)? {
        Answer::Directory => (FileType::Directory, 0o700),
        _ => (FileType::RegularFile, 0o600),
    };
    let (uid, gid) = call.ids();
    Some(FileAttr { ino: INodeNo(ino.0), kind, perm, nlink: 1, uid, gid, ..NO_ATTR })
}

/// The kernel looks such a name up again for every other use, and so drops it.
fn send_stand_in(call: &Call<'_>, events: &Events, kind: Answer, reply: ReplyEntry) {
    match stand_in(call, events.script.new_stand_in(kind)) {
        Some(attr) => reply.entry(&Duration::ZERO, &attr, NO_REUSE),
        None => reply.fail(Errno::EIO),
    }
}

/// The false answer to a lookup, if there is one.
pub(super) fn answer<'a>(call: &Call<'a>, name: &[u8]) -> Option<(&'a Events, Answer)> {
    let events = call.replay()?;
    Some((events, events.answer(&link(call.ino, name)?)?))
}

pub(super) fn lookup(call: Call<'_>, name: &[u8], answer: (&Events, Answer), reply: ReplyEntry) {
    match answer {
        (_, Answer::Absent) => reply.fail(Errno::ENOENT),
        (_, Answer::Kept(ino)) => send_directory(call, name, ino, reply),
        (_, Answer::AbsentUnless(ino)) => send_if_unchanged(call, name, ino, reply),
        (events, kind) => send_stand_in(&call, events, kind, reply),
    }
}

fn send_if_unchanged(call: Call<'_>, name: &[u8], ino: Ino, reply: ReplyEntry) {
    let (vfs, creds, dir, name) = (call.vfs(), call.creds(), call.ino, name.to_vec());
    let entry_builder = call.driver.entry_builder().at(dir, &name);
    let work = async move { vfs.lookup(&creds.without_path_check().await?, dir, &name).await };
    call.serve(reply, work, move |reply, found| match found {
        Found::Entry(entry) if entry.attr.ino == ino => {
            reply.entry(&entry.ttl, &entry_builder.attr(&entry), NO_REUSE);
        }
        _ => reply.fail(Errno::ENOENT),
    });
}

/// Like a stand-in, the name has lifetime 0.
fn send_directory(call: Call<'_>, name: &[u8], ino: Ino, reply: ReplyEntry) {
    let (vfs, entry_builder) = (call.vfs(), call.driver.entry_builder().at(call.ino, name));
    let work = async move {
        match vfs.getattr(ino, None).await {
            Err(error) if matches!(error.code, Code::Stale | Code::NotFound) => Ok(None),
            entry => Ok(Some(entry?).filter(|entry| entry.attr.nlink > 0)),
        }
    };
    call.serve(reply, work, move |reply, entry| match entry {
        Some(entry) => reply.entry(&Duration::ZERO, &entry_builder.attr(&entry), NO_REUSE),
        None => reply.fail(Errno::ENOENT),
    });
}

pub(super) fn create(call: &Call<'_>, kind: Answer, reply: ReplyEntry) -> Option<ReplyEntry> {
    let Some(events) = call.replay().filter(|it| it.script.expects_absent()) else {
        return Some(reply);
    };
    send_stand_in(call, events, kind, reply);
    None
}

/// For a removal or a rename.
pub(super) fn change_name(call: &Call<'_>, reply: ReplyEmpty) -> Option<ReplyEmpty> {
    let Some(events) = call.replay().filter(|events| events.script.is_followed()) else {
        return Some(reply);
    };
    if let Some((from, to)) = events.script.moved_directory() {
        events.known.rename(&from, &to, false);
    }
    reply.ok();
    None
}

/// Answers a change of attributes with the present ones.
pub(super) fn setattr(mut call: Call<'_>, reply: ReplyAttr) {
    if let Some(attr) = stand_in(&call, call.ino) {
        return reply.attr(&Duration::ZERO, &attr);
    }
    call.op = "getattr";
    let (vfs, ino, numbers) = (call.vfs(), call.ino, call.numbers());
    let (reads, tid) = (call.driver.short_reads.clone(), call.tid);
    let short_reads = reads.clone();
    let work = async move {
        match short_reads {
            Some(reads) => reads.stable_entry(ino).await,
            None => Ok((vfs.getattr(ino, None).await?, None)),
        }
    };
    call.serve(reply, work, move |reply, (entry, stable)| {
        reply.attr(&Duration::ZERO, &numbers.file_attr(&entry.attr));
        if let Some((reads, stable)) = reads.zip(stable) {
            reads.release(stable, tid);
        }
    });
}

pub(super) fn open(reply: ReplyOpen) {
    reply.opened(FileHandle(HANDLE), FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH);
}
