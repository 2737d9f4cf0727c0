//! Copies ordinary conflicts from the recovery area to the server, because nobody looks into the
//! cache of a compute node (P23).
//!
//! A copy is made with the permissions of the user who wrote the data, and only that user can read
//! it. It gets its name when it is complete. The entry stays in the recovery area.

use super::{Found, OpenFlags, Vfs};
use crate::account::credentials_of;
use crate::cache::{io_error, read_zero_filled, stored_ranges};
use crate::metadata::Key;
use crate::recovered::Entry;
use dfs_core::access::{self, Credentials};
use dfs_core::attr::{NewMode, SetAttr};
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use std::fs::File;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Bytes that are sent at a time.
const PIECE: u64 = 4 << 20;
/// An unmount starts no further piece after this time.
const FINISH_MAX: Duration = Duration::from_secs(10);
const PRIVATE: NewMode = NewMode { mode: 0o600, umask: 0 };

/// The state of the copies of one mount.
#[derive(Default)]
pub(super) struct Copying {
    turn: tokio::sync::Mutex<()>,
    /// Set by the unmount.
    deadline: OnceLock<Instant>,
}

impl Copying {
    fn is_late(&self) -> bool {
        self.deadline.get().is_some_and(|deadline| Instant::now() > *deadline)
    }
}

impl Vfs {
    /// Copies conflicts to the server as they arise, and those that earlier mounts have left.
    pub async fn keep_copying_conflicts(self: Arc<Self>) {
        self.until_serving().await;
        loop {
            self.copy_conflicts().await;
            self.content.rescuer.recovered.until_copy_is_requested().await;
        }
    }

    /// Makes the copies that are due before an unmount, as far as a few seconds suffice.
    pub async fn finish_conflict_copies(&self) {
        self.copying.deadline.get_or_init(|| Instant::now() + FINISH_MAX);
        if self.is_serving() && !self.is_unreachable() {
            self.copy_conflicts().await;
        }
    }

    /// Makes the copies that are due. One that fails is tried again by the next call.
    async fn copy_conflicts(&self) {
        let (area, _turn) = (&self.content.rescuer.recovered, self.copying.turn.lock().await);
        let due = area.due_copies().inspect_err(|error| {
            tracing::warn!(%error, "cannot list the conflict copies that are due");
        });
        for entry in due.into_iter().flatten().take_while(|_| !self.copying.is_late()) {
            let settled = match Box::pin(self.copy_beside_original(&entry)).await {
                Ok(path) => {
                    tracing::warn!(entry = entry.name, path = %path.escape_ascii(),
                        "a conflict copy is on the server");
                    area.settle_copy(&entry.name, Some(&path))
                }
                Err(error) if has_no_place(error.code) => {
                    tracing::info!(entry = entry.name, %error, "the server gets no conflict copy");
                    area.settle_copy(&entry.name, None)
                }
                Err(error) => Err(error),
            };
            if let Err(error) = settled {
                tracing::warn!(entry = entry.name, %error, "cannot copy a conflict to the server");
            }
        }
    }

    /// Returns the path of the copy.
    async fn copy_beside_original(&self, entry: &Entry) -> Result<Vec<u8>> {
        let (path, creds) = (&entry.meta.path, self.credentials_of_writer(entry.meta.uid).await?);
        let mut names = path.strip_prefix(b"/").ok_or(Code::NotFound)?.split(|byte| *byte == b'/');
        let (name, mut dir) = (names.next_back().unwrap_or_default(), self.root);
        for name in names {
            dir = self.inode_at(&creds, dir, name).await?;
        }
        // The entry also has bytes that its writer has not written. Only the same file can tell
        // whether that user may read them.
        let (original, entry) = match self.client.attr(entry.ino).await {
            Ok(attr) => (attr.ino, &entry.clone()),
            Err(error) if has_no_place(error.code) => {
                (self.inode_at(&creds, dir, name).await?, &entry.without_base())
            }
            Err(error) => return Err(error),
        };
        self.access(&creds, original, access::READ).await?;
        let copy = Name::new(&entry.copy_name(name))?;
        let flags = OpenFlags { write: true, ..OpenFlags::default() };
        let (new, opened) = self.create_unnamed(&creds, dir, PRIVATE, flags).await?;
        let linked = async {
            self.fill_copy(entry, &creds, new.attr.ino, opened.fh).await?;
            match self.link(&creds, new.attr.ino, dir, copy.as_bytes()).await {
                // An earlier daemon has ended before it recorded the copy.
                Err(error) if error.code == Code::Exists => Ok(()),
                linked => linked.map(drop),
            }
        };
        linked.await.and(self.release(opened.fh))?;
        self.client.invalidate_kernel(&Key::touched_by(dir, &copy));
        self.client.flush().await?;
        Ok([&path[..path.len() - name.len()], copy.as_bytes()].concat())
    }

    async fn inode_at(&self, creds: &Credentials, dir: Ino, name: &[u8]) -> Result<Ino> {
        match self.lookup(creds, dir, name).await? {
            Found::Entry(entry) => Ok(entry.attr.ino),
            Found::Absent { .. } => Err(Code::NotFound.into()),
        }
    }

    async fn fill_copy(&self, entry: &Entry, creds: &Credentials, ino: Ino, fh: u64) -> Result<()> {
        let path = self.content.rescuer.recovered.data_path(&entry.name);
        let failed = |error| io_error("read", &path, &error);
        let data = Arc::new(File::open(&path).map_err(failed)?);
        let (stored, mut unsent) = (stored_ranges(&data).map_err(failed)?, 0);
        for mut rest in entry.copied_ranges().iter().flat_map(|it| stored.within(*it)) {
            while !rest.is_empty() {
                let (data, piece) =
                    (data.clone(), Range::of_len(rest.start, PIECE).intersect(rest));
                let read = self.client.spawn_blocking(async move {
                    let mut bytes = Vec::new();
                    read_zero_filled(&data, piece, &mut bytes).map(|()| bytes)
                });
                let bytes = read.await.map_err(|_| Code::Io)?.map_err(failed)?;
                let written = self.write(fh, rest.start, &bytes, None::<fn() -> _>).await?;
                (rest.start, unsent) = (rest.start + written as u64, unsent + written as u64);
                if unsent >= PIECE {
                    // An unmount would otherwise have to wait for all that is in the cache.
                    unsent = 0;
                    self.flush(fh).await?;
                    if self.copying.is_late() {
                        return Err(FsError::new(Code::Interrupted, "the mount is ending"));
                    }
                }
            }
        }
        let size = SetAttr { size: Some(entry.size), ..SetAttr::default() };
        self.setattr(creds, ino, Some(fh), size).await?;
        self.flush(fh).await
    }

    /// The program may have ended, so this has the groups that the machine knows for the user.
    async fn credentials_of_writer(&self, uid: u32) -> Result<Credentials> {
        let local = match self.client.cache_user().filter(|user| user.uid == uid) {
            Some(user) => user,
            None => {
                let lookup = self.client.spawn_blocking(async move { credentials_of(uid) });
                lookup.await.map_err(|_| Code::Io)?
            }
        };
        Ok(self.as_the_server_sees(local))
    }
}

/// Whether an error means that the original or its directory is gone, or closed to the writer.
fn has_no_place(code: Code) -> bool {
    matches!(code, Code::NotFound | Code::Stale | Code::NotDirectory | Code::AccessDenied)
}
