//! Passthrough: the kernel reads cached files directly (`docs/internals/design/kernel.md`).
//!
//! The client decides which handles have a backing file. This module registers that file once per
//! inode while such handles are open, because the kernel refuses a second registration.

use super::call::{Fail, fail};
use dfs_client::vfs::{Opened, Vfs};
use dfs_core::Ino;
use fuser::{BackingId, FileHandle, FopenFlags, InitFlags, KernelConfig};
use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, statfs};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The backing files registered with the kernel.
#[derive(Debug)]
pub struct Backings {
    /// The cache directory; `None` if passthrough is turned off.
    cache: Option<PathBuf>,
    open: Mutex<OpenFiles>,
}

#[derive(Debug, Default)]
struct OpenFiles {
    inodes: HashMap<Ino, Backing>,
    /// The inode of each handle.
    handles: HashMap<u64, Ino>,
    /// Why passthrough is disabled. One refused registration disables it permanently.
    without: Option<String>,
}

/// A registration and the number of handles that have it.
#[derive(Debug)]
struct Backing {
    id: Arc<BackingId>,
    handles: usize,
}

impl Backings {
    /// Uses the files in `cache`; `None` disables passthrough.
    pub fn of(cache: Option<&Path>) -> Backings {
        let without =
            cache.is_none().then(|| "switched off (passthrough=off or restart)".to_owned());
        let open = Mutex::new(OpenFiles { without, ..OpenFiles::default() });
        Backings { cache: cache.map(Path::to_owned), open }
    }

    /// The reason why passthrough is disabled, if it is.
    pub fn without(&self) -> Option<String> {
        self.open.lock().without.clone()
    }

    /// Negotiates passthrough with the kernel. Returns false if it is unavailable.
    pub fn offer(&self, config: &mut KernelConfig) -> bool {
        let Some(cache) = &self.cache else { return false };
        let without = match offer(cache, config) {
            Ok(()) => return true,
            Err(why) => why,
        };
        tracing::info!("every read passes through the daemon: {without}");
        self.open.lock().without = Some(without);
        false
    }

    /// Adds a backed handle, calling `register` if the inode has no registration yet. Returns
    /// `None` and records nothing if the kernel refuses.
    fn enter(
        &self,
        ino: Ino,
        fh: u64,
        file: &File,
        register: impl FnOnce(&File) -> io::Result<BackingId>,
    ) -> Option<Arc<BackingId>> {
        let mut open = self.open.lock();
        if !open.inodes.contains_key(&ino) {
            if open.without.is_some() {
                return None;
            }
            match register(file) {
                Ok(id) => {
                    open.inodes.insert(ino, Backing { id: Arc::new(id), handles: 0 });
                }
                Err(error) => {
                    open.without = Some("the kernel refused a cache file".to_owned());
                    tracing::info!(%error, "passthrough is off: the kernel refused a cache file");
                    return None;
                }
            }
        }
        let backing = open.inodes.get_mut(&ino)?;
        backing.handles += 1;
        let id = Arc::clone(&backing.id);
        open.handles.insert(fh, ino);
        Some(id)
    }

    /// Removes a handle, and the registration with the inode's last handle. The kernel has already
    /// dropped both.
    pub fn released(&self, fh: u64) {
        let mut open = self.open.lock();
        let Some(ino) = open.handles.remove(&fh) else { return };
        if let Some(backing) = open.inodes.get_mut(&ino) {
            backing.handles -= 1;
            if backing.handles == 0 {
                open.inodes.remove(&ino);
            }
        }
    }
}

fn offer(cache: &Path, config: &mut KernelConfig) -> Result<(), String> {
    if !nix::unistd::geteuid().is_root() {
        return Err("the mount belongs to a user".to_owned());
    }
    let kind = statfs(cache).map_err(|e| e.to_string())?.filesystem_type();
    if kind == TMPFS_MAGIC {
        // Passthrough gains nothing for data that is in memory.
        return Err("the cache directory is in memory (tmpfs)".to_owned());
    }
    if kind == OVERLAYFS_SUPER_MAGIC {
        // The kernel stacks two file systems at most.
        return Err(
            "the cache is on overlayfs, so no overlay could be stacked on this mount".to_owned()
        );
    }
    config
        .add_capabilities(InitFlags::FUSE_PASSTHROUGH)
        .map_err(|_| "this kernel does not support passthrough".to_owned())?;
    config.set_max_stack_depth(1).map_err(|_| "cannot set the stacking depth".to_owned())?;
    Ok(())
}

/// A reply to an open, or to a create.
pub trait OpenReply: Fail + Sized {
    /// Registers a file with the kernel.
    fn register(&self, file: &File) -> io::Result<BackingId>;
    /// Answers with a handle that no file backs.
    fn reply_without_backing(self, fh: FileHandle, flags: FopenFlags);
    /// Answers with a handle that a registered file backs.
    fn reply_with_backing(self, fh: FileHandle, flags: FopenFlags, id: &BackingId);
}

/// How the kernel treats a handle.
pub fn flags_of(opened: &Opened) -> FopenFlags {
    let mut flags = FopenFlags::empty();
    flags.set(FopenFlags::FOPEN_KEEP_CACHE, opened.keep_cache);
    flags.set(FopenFlags::FOPEN_DIRECT_IO, opened.direct_io);
    flags.set(FopenFlags::FOPEN_NOFLUSH, !opened.flush);
    flags
}

/// Answers an open or a create.
pub fn send_reply<R: OpenReply>(
    vfs: &Vfs,
    backings: &Backings,
    op: &'static str,
    ino: Ino,
    reply: R,
    opened: &Opened,
) {
    let (fh, flags) = (FileHandle(opened.fh), flags_of(opened));
    let Some(file) = &opened.backing else {
        return reply.reply_without_backing(fh, flags);
    };
    if let Some(id) = backings.enter(ino, opened.fh, file, |file| reply.register(file)) {
        return reply.reply_with_backing(fh, flags, &id);
    }
    match vfs.open_without_passthrough(opened.fh) {
        Ok(plain) => {
            let plain = Opened { flush: opened.flush, ..plain };
            reply.reply_without_backing(fh, flags_of(&plain));
        }
        Err(error) => fail(op, ino, reply, &error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handle_flags_suppress_an_unneeded_flush() {
        let opened =
            Opened { fh: 7, keep_cache: true, direct_io: false, flush: false, backing: None };
        let silent = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH;
        assert_eq!(flags_of(&opened), silent);
        assert_eq!(flags_of(&Opened { flush: true, ..opened }), FopenFlags::FOPEN_KEEP_CACHE);
    }
}
