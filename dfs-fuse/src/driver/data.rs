//! Reading and writing open files.

use super::call::Call;
use super::flags;
use super::resent::Admission;
use crate::requests::callers;
use dfs_client::vfs::{Resent, Vfs};
use dfs_core::access::Privilege;
use dfs_core::range::Range;
use dfs_core::{Code, Ino};
use fuser::{OpenFlags, ReplyData, ReplyEmpty, ReplyLseek, ReplyWrite, WriteFlags};
use std::sync::Arc;

/// Maximum bytes per copy_file_range(2) request, because the reply has a 32-bit count.
const COPY_MAX: u64 = 1 << 30;

pub fn read(call: Call<'_>, fh: u64, off: u64, len: u32, for_pages: bool, reply: ReplyData) {
    let (vfs, ino, short_reads) = (call.vfs(), call.ino, call.driver.short_reads.clone());
    let work = async move {
        match short_reads {
            _ if !for_pages => vfs.read(fh, off, len).await,
            Some(reads) => reads.read(ino, fh, off, len).await,
            None => vfs.read_pages(fh, off, len).await,
        }
    };
    call.serve(reply, work, |reply, data| reply.data(&data));
}

pub fn write(
    call: Call<'_>,
    fh: u64,
    off: u64,
    data: &[u8],
    flags: WriteFlags,
    file_flags: OpenFlags,
    reply: ReplyWrite,
) {
    let vfs = call.vfs();
    let strips = flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID);
    let mapped = flags.contains(WriteFlags::FUSE_WRITE_CACHE);
    // A page has the stores of any process, whichever thread the request names.
    let call = if mapped { Call { start: call.start.without_thread(), ..call } } else { call };
    // With direct I/O, no fsync follows for RWF_DSYNC or the mount option `sync`.
    let syncs = !mapped && flags::open(file_flags.0).sync;
    // `F_SETFL` can have changed this since the open.
    let appends = flags::open(file_flags.0).append;
    let now = || vfs.write_now(fh, off, data, strips);
    let extend = extender(&call, call.ino, off);
    let send_reply = move |reply: ReplyWrite, written: usize| {
        if !mapped {
            extend(written as u64);
        }
        // A write is at most `connect::MAX_WRITE` long.
        reply.written(written as u32);
    };
    let earlier = call.earlier();
    let reply = match mapped || syncs || appends {
        true => reply,
        false => match call.serve_now(reply, now, &send_reply) {
            Some(reply) => reply,
            None => return vfs.wrote(fh),
        },
    };
    let data = data.to_vec();
    let (tid, (uid, gid)) = (call.tid, call.ids());
    let creds = move || callers::exactly(tid, uid, gid, &[Privilege::SetId]);
    let unprivileged = strips.then_some(creds);
    let write_back = mapped.then(|| vfs.begin_write_back());
    let range = Range::of_len(off, data.len() as u64);
    let held = (!mapped && call.is_held()).then(|| HeldWrite(Some((vfs.clone(), fh, range))));
    let work = async move {
        let _write_back = write_back;
        held.into_iter().for_each(HeldWrite::admit);
        let written = match mapped {
            true if earlier.done().is_some() => data.len(),
            false if earlier.done().is_some() => {
                Resent(&vfs).append(fh).await.map(|()| data.len())?
            }
            true => vfs.write_pages(fh, off, &data, unprivileged).await?,
            false => vfs.write_with(fh, off, &data, appends, unprivileged).await?,
        };
        if syncs {
            vfs.fsync(fh).await?;
        }
        Ok(written)
    };
    // The kernel drops a page that it has failed to write back.
    call.admitted(if mapped { Admission::Unconditional } else { Admission::Normal })
        .serve(reply, work, send_reply);
}

/// Returns a function to call before a reply that makes the kernel extend the file over that many
/// bytes from `off`.
fn extender(call: &Call<'_>, ino: Ino, off: u64) -> impl Fn(u64) + use<> {
    let sizes = call.driver.numbers.sizes().clone();
    move |len| sizes.raise(ino, off.saturating_add(len))
}

/// A write to a handle that waits for a takeover. Dropping it means that the wait has failed.
struct HeldWrite(Option<(Arc<Vfs>, u64, Range)>);

impl HeldWrite {
    fn admit(mut self) {
        self.0 = None;
    }
}

impl Drop for HeldWrite {
    fn drop(&mut self) {
        if let Some((vfs, fh, range)) = &self.0 {
            vfs.forget_held_write(*fh, *range);
        }
    }
}

pub fn fallocate(call: Call<'_>, fh: u64, off: u64, len: u64, bits: i32, reply: ReplyEmpty) {
    let vfs = call.vfs();
    let work = async move { vfs.fallocate(fh, off, len, flags::fallocate(bits)?).await };
    let extend = extender(&call, call.ino, off);
    call.serve(reply, work, move |reply, ()| {
        if bits & nix::libc::FALLOC_FL_KEEP_SIZE == 0 {
            extend(len);
        }
        reply.ok();
    });
}

pub fn lseek(call: Call<'_>, fh: u64, off: i64, whence: i32, reply: ReplyLseek) {
    let vfs = call.vfs();
    let work = async move {
        let off = u64::try_from(off).map_err(|_| Code::NoDevice)?; // lseek(2): ENXIO
        let found = vfs.lseek(fh, off, flags::seek(whence)?).await?;
        Ok(i64::try_from(found).map_err(|_| Code::Overflow)?)
    };
    call.serve(reply, work, |reply, found| reply.offset(found));
}

/// One end of a copy.
#[derive(Clone, Copy)]
pub struct End {
    pub fh: u64,
    pub off: u64,
}

/// Copies into the inode `target`.
pub fn copy(call: Call<'_>, from: End, to: End, target: Ino, len: u64, reply: ReplyWrite) {
    let (vfs, extend) = (call.vfs(), extender(&call, target, to.off));
    let len = len.min(COPY_MAX);
    let work = async move { vfs.copy_file_range(from.fh, from.off, to.fh, to.off, len).await };
    call.serve(reply, work, move |reply, copied| {
        extend(copied);
        reply.written(copied as u32);
    });
}
