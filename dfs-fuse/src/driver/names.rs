//! Operations on the entries of the directory `call.ino`.

use super::EntryBuilder;
use super::call::{Call, Fail};
use super::passthrough::{self, OpenReply};
use super::{flags, replayed, short_reads};
use crate::attr::{self, NO_ATTR, NO_REUSE};
use crate::events::Answer;
use dfs_client::vfs::{Entry, Found, Opened, Resent};
use dfs_core::access::Privilege;
use dfs_core::attr::NewMode;
use dfs_core::{Code, FsError, Ino};
use fuser::{
    BackingId, Errno, FileAttr, FileHandle, FopenFlags, ReplyCreate, ReplyEmpty, ReplyEntry,
};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

/// Attempts of a create while other clients keep adding and removing a symbolic link of that name.
const CREATE_TRIES: usize = 64;
/// Counts the kernel's reference to a file without a name, which may get one later.
const UNNAMED: &[u8] = b".dfs-unnamed";

pub fn lookup(call: Call<'_>, name: &OsStr, reply: ReplyEntry) {
    let Some(reply) = short_reads::lookup(&call, name, reply) else { return };
    if let Some(answer) = replayed::answer(&call, name.as_bytes()) {
        return replayed::lookup(call, name.as_bytes(), answer, reply);
    }
    if call.is_refused() {
        reply.fail(Errno::EACCES);
        return call.vfs().reattach(name.as_bytes());
    }
    let (vfs, creds, dir) = (call.vfs(), call.creds(), call.ino);
    let entry_builder = call.driver.entry_builder().at(dir, name.as_bytes());
    let send_reply = move |reply: ReplyEntry, found| match found {
        Found::Entry(entry) => reply_with_entry(&entry_builder, reply, &entry),
        Found::Absent { ttl } if ttl.is_zero() => reply.error(Errno::ENOENT),
        // Inode number 0 makes the kernel cache a negative entry.
        Found::Absent { ttl } => reply.entry(&ttl, &NO_ATTR, NO_REUSE),
    };
    let now = || match call.driver.open_retries.take(call.tid, dir, name.as_bytes()) {
        Some(entry) => Some(Ok(Found::Entry(entry))),
        None => vfs.lookup_now(creds.now()?, dir, name.as_bytes()),
    };
    let Some(reply) = call.serve_now(reply, now, send_reply.clone()) else { return };
    let (name, times) = (name.as_bytes().to_vec(), call.driver.relative_times.clone());
    let work = async move {
        let creds = creds.without_path_check().await?;
        let absolute = times.resolve(dir, &name, vfs.client().session.server_time());
        let found = vfs.lookup(&creds, dir, absolute.as_ref().unwrap_or(&name)).await;
        if absolute.is_some() {
            let root = if let Ok(Found::Entry(root)) = &found { Some(root.attr.ino) } else { None };
            times.found(dir, name, root);
        }
        found
    };
    call.serve_remote(reply, work, send_reply);
}

pub fn mknod(call: Call<'_>, name: &OsStr, kind: u32, mode: NewMode, rdev: u32, reply: ReplyEntry) {
    let Some(reply) = replayed::create(&call, Answer::File, reply) else { return };
    let (vfs, creds, dir, name) = (call.vfs(), call.creds(), call.ino, name.as_bytes().to_vec());
    let (send_reply, earlier) = (reply_to_new_name(&call, &name), call.earlier());
    let work = async move {
        if let Some(ino) = earlier.done() {
            return Resent(&vfs).entry(ino).await;
        }
        let kind = attr::kind_of_mode(kind).ok_or(Code::Invalid)?;
        vfs.mknod(&creds.for_inodes(&[dir]).await?, dir, &name, kind, mode, rdev).await
    };
    call.serve_remote(reply, work, send_reply);
}

pub fn mkdir(call: Call<'_>, name: &OsStr, mode: NewMode, reply: ReplyEntry) {
    let Some(reply) = replayed::create(&call, Answer::Directory, reply) else { return };
    let (vfs, creds, dir, name) = (call.vfs(), call.creds(), call.ino, name.as_bytes().to_vec());
    let (send_reply, earlier) = (reply_to_new_name(&call, &name), call.earlier());
    let work = async move {
        match earlier.done() {
            Some(ino) => Resent(&vfs).entry(ino).await,
            None => vfs.mkdir(&creds.for_inodes(&[dir]).await?, dir, &name, mode).await,
        }
    };
    // As `unlink`.
    call.serve(reply, work, send_reply);
}

pub fn symlink(call: Call<'_>, name: &OsStr, target: &Path, reply: ReplyEntry) {
    let (vfs, creds, dir, name) = (call.vfs(), call.creds(), call.ino, name.as_bytes().to_vec());
    let (send_reply, earlier) = (reply_to_new_name(&call, &name), call.earlier());
    let target = target.as_os_str().as_bytes().to_vec();
    let work = async move {
        match earlier.done() {
            Some(ino) => Resent(&vfs).entry(ino).await,
            None => vfs.symlink(&creds.for_inodes(&[dir]).await?, dir, &name, &target).await,
        }
    };
    // As `unlink`.
    call.serve(reply, work, send_reply);
}

pub fn link(call: Call<'_>, ino: Ino, name: &OsStr, reply: ReplyEntry) {
    let (vfs, creds, dir, name) = (call.vfs(), call.creds(), call.ino, name.as_bytes().to_vec());
    let (send_reply, earlier) = (reply_to_new_name(&call, &name), call.earlier());
    let work = async move {
        match earlier.done() {
            Some(ino) => Resent(&vfs).entry(ino).await,
            None => vfs.link(&creds.for_inodes(&[ino, dir]).await?, ino, dir, &name).await,
        }
    };
    // As `unlink`.
    call.serve(reply, work, send_reply);
}

pub fn unlink(call: Call<'_>, name: &OsStr, reply: ReplyEmpty) {
    let Some(reply) = replayed::change_name(&call, reply) else { return };
    let (vfs, creds, dir, name) = (call.vfs(), call.creds(), call.ino, name.as_bytes().to_vec());
    let work = async move { vfs.unlink(&creds.for_inodes(&[dir]).await?, dir, &name).await };
    // This thread may send the request and reply itself.
    call.serve_once(reply, work);
}

pub fn rmdir(call: Call<'_>, name: &OsStr, reply: ReplyEmpty) {
    let Some(reply) = replayed::change_name(&call, reply) else { return };
    let (vfs, creds, dir, name) = (call.vfs(), call.creds(), call.ino, name.as_bytes().to_vec());
    let work = async move { vfs.rmdir(&creds.for_inodes(&[dir]).await?, dir, &name).await };
    call.serve_once(reply, work);
}

pub fn rename(
    call: Call<'_>,
    name: &OsStr,
    to_dir: Ino,
    to_name: &OsStr,
    bits: fuser::RenameFlags,
    reply: ReplyEmpty,
) {
    let Some(reply) = replayed::change_name(&call, reply) else { return };
    let (vfs, creds, dir, name) = (call.vfs(), call.creds(), call.ino, name.as_bytes().to_vec());
    let (to_name, known) = (to_name.as_bytes().to_vec(), call.driver.known.clone());
    let earlier = call.earlier();
    let work = async move {
        let flags = flags::rename(bits)?;
        if earlier.done().is_none() {
            let creds = creds.for_inodes(&[dir, to_dir]).await?;
            vfs.rename(&creds, dir, &name, to_dir, &to_name, flags).await?;
        }
        vfs.renamed_to(to_dir, &to_name);
        if flags.exchange {
            vfs.renamed_to(dir, &name);
        }
        if let Some(known) = known
            && let Some((from, to)) =
                replayed::link(dir, &name).zip(replayed::link(to_dir, &to_name))
        {
            known.rename(&from, &to, flags.exchange);
        }
        Ok(())
    };
    // As `unlink`.
    call.serve(reply, work, |reply, ()| reply.ok());
}

pub fn create(call: Call<'_>, name: &OsStr, mode: NewMode, bits: i32, reply: ReplyCreate) {
    let (vfs, dir, name) = (call.vfs(), call.ino, name.as_bytes());
    let (flags, send_reply) = (flags::open(bits), reply_to_create(&call, name));
    let creds = call.exact_creds(&[Privilege::SetId]);
    let now = || vfs.create_now(creds.now()?, dir, name, mode, flags);
    let Some(reply) = call.serve_now(reply, now, send_reply.clone()) else { return };
    let (name, tid, retries) = (name.to_vec(), call.tid, call.driver.open_retries.clone());
    let earlier = call.earlier();
    let work = async move {
        if let Some(ino) = earlier.done() {
            let creds = creds.without_path_check().await?;
            return Box::pin(Resent(&vfs).open(&creds, ino, flags, Some((dir, &name)))).await;
        }
        let creds = creds.for_inodes(&[dir]).await?;
        for _ in 0..CREATE_TRIES {
            match vfs.create(&creds, dir, &name, mode, flags).await {
                Err(error) if error.code == Code::NoDevice => {}
                done => return done,
            }
            if let Found::Entry(entry) = vfs.lookup(&creds, dir, &name).await? {
                retries.add(tid, dir, name, entry);
                break;
            }
        }
        Err(FsError::new(Code::Stale, "the name belongs to a symbolic link or a special file"))
    };
    match flags.exclusive {
        // This thread may send the request behind the pending changes.
        true => Call { must_finish: true, ..call }.serve(reply, work, send_reply),
        false => Call { must_finish: false, ..call }.serve_remote(reply, work, send_reply),
    }
}

/// open(2) with `O_TMPFILE`.
pub fn tmpfile(call: Call<'_>, mode: NewMode, bits: i32, reply: ReplyCreate) {
    let (vfs, dir, flags, send_reply) =
        (call.vfs(), call.ino, flags::open(bits), reply_to_create(&call, UNNAMED));
    let (creds, earlier) = (call.exact_creds(&[Privilege::SetId]), call.earlier());
    let work = async move {
        match earlier.done() {
            Some(ino) => {
                Resent(&vfs).open(&creds.without_path_check().await?, ino, flags, None).await
            }
            None => vfs.create_unnamed(&creds.for_inodes(&[dir]).await?, dir, mode, flags).await,
        }
    };
    call.serve_remote(reply, work, send_reply);
}

fn reply_to_new_name(call: &Call<'_>, name: &[u8]) -> impl FnOnce(ReplyEntry, Entry) + use<> {
    let entry_builder = call.driver.entry_builder().at(call.ino, name);
    move |reply, entry| reply_with_entry(&entry_builder, reply, &entry)
}

fn reply_to_create(
    call: &Call<'_>,
    name: &[u8],
) -> impl FnOnce(ReplyCreate, (Entry, Opened)) + Clone + use<> {
    let (vfs, backings, op) = (call.vfs(), call.driver.backings.clone(), call.op);
    let entry_builder = call.driver.entry_builder().at(call.ino, name);
    move |reply, (entry, opened)| {
        let ino = entry.attr.ino;
        let reply = CreateReply { reply, ttl: entry.ttl, attr: entry_builder.attr(&entry) };
        passthrough::send_reply(&vfs, &backings, op, ino, reply, &opened);
    }
}

/// The reply to a create, with the entry that accompanies the handle.
struct CreateReply {
    reply: ReplyCreate,
    ttl: Duration,
    attr: FileAttr,
}

impl Fail for CreateReply {
    fn fail(self, errno: Errno) {
        self.reply.fail(errno);
    }
}

impl OpenReply for CreateReply {
    fn register(&self, file: &File) -> io::Result<BackingId> {
        self.reply.open_backing(file)
    }

    fn reply_without_backing(self, fh: FileHandle, flags: FopenFlags) {
        self.reply.created(&self.ttl, &self.attr, NO_REUSE, fh, flags);
    }

    fn reply_with_backing(self, fh: FileHandle, flags: FopenFlags, id: &BackingId) {
        self.reply.created_passthrough(&self.ttl, &self.attr, NO_REUSE, fh, flags, id);
    }
}

fn reply_with_entry(entry_builder: &EntryBuilder, reply: ReplyEntry, entry: &Entry) {
    reply.entry(&entry.ttl, &entry_builder.attr(entry), NO_REUSE);
}
