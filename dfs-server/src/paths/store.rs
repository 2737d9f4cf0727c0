//! Writes a whole file: the data is uploaded first and then committed atomically.

use super::{Paths, Piece, Place, Precondition, User};
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::mutation::{Guard, Mutation};
use crate::nameserver::op::{Commit, MakeFile};
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::request_memory::receive;
use bytes::{Bytes, BytesMut};
use dfs_core::access::{EXEC, Privilege, WRITE};
use dfs_core::attr::{Attr, Kind, NewMode, SetAttr, SetTime};
use dfs_core::extent::{self, Extent};
use dfs_core::file_lock::Token;
use dfs_core::limits::{FILE_SIZE_MAX, INLINE_MAX, STRIPE_UNIT};
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, GrantId, Ino, Result};
use dfs_proto::link::Link;
use tokio::task::JoinHandle;

/// Shorter holes are stored as zeros, so that a file is not cut into many objects.
const HOLE_MIN: u64 = 64 * 1024;

/// Options for storing a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreOptions {
    /// Permissions, if it is new.
    pub mode: u32,
    /// The modification time; `None` means now.
    pub mtime: Option<Timestamp>,
    /// The required version. 0 means that the file is new or, by inode number, never had content.
    pub if_version: Option<u64>,
    /// The user's timed lock, which stays held. If `None`, the file is locked for this call only.
    pub lock: Option<Token>,
    /// Attribute changes that are committed with the data, excluding the size.
    pub set: SetAttr,
}

/// The source of the data of an upload.
pub trait Source: Send {
    /// The next piece; `None` at the end. An error leaves the file unchanged.
    fn next(&mut self) -> impl Future<Output = Result<Option<Piece>>> + Send;

    /// The underlying connection. A sender has not stalled while it carries data.
    fn link(&self) -> Link {
        Link::default()
    }
}

/// The destination file of an upload.
struct Target {
    guard: Guard,
    base_ver: u64,
    /// The directory and name, if the file is new.
    new: Option<(Ino, Name)>,
}

impl Paths {
    /// Creates a file or replaces its content, excluding other writers meanwhile. Errors: those of
    /// the source and of the lock; `StaleVersion` if `how.if_version` does not match; `Exists` if
    /// another client created it meanwhile; `IsDirectory`, `NotFound`, `AccessDenied`, `NoSpace`.
    pub async fn store(
        &self,
        user: &User,
        place: &Place,
        how: StoreOptions,
        source: &mut impl Source,
    ) -> Result<Attr> {
        self.store_if(user, place, (how, None), source).await
    }

    /// Like [`store`](Paths::store), if `precondition` accepts the file once the lease is held.
    pub async fn store_if(
        &self,
        user: &User,
        place: &Place,
        (how, precondition): (StoreOptions, Option<Precondition<'_>>),
        source: &mut impl Source,
    ) -> Result<Attr> {
        let lease = how.lock.map(|lock| self.lease_of(lock, user, None)).transpose()?;
        let own = lease.is_none().then(|| self.session(user)).transpose()?;
        let session = lease.as_ref().map(|lease| &lease.session).or(own.as_ref());
        let session = session.ok_or_else(|| FsError::new(Code::Io, "the upload has no session"))?;
        let target = self.target((session, user), place, how).await?;
        if let Some(precondition) = precondition {
            precondition(self.present(session, place, &target).await?.as_ref())?;
        }
        let mut upload = Upload::new(self, session, target.guard.ino);
        let link = source.link();
        while let Some(piece) = receive(&link, source.next()).await?? {
            upload.take(piece).await?;
            how.lock.map(|lock| self.lease_of(lock, user, None)).transpose()?;
        }
        let (size, extents) = upload.finish().await?;
        let (ver, guard) = (upload.ver, target.guard);
        let stored = self.commit(session, target, how, (size, extents)).await?;
        if let Some(ver) = ver {
            self.server.uploads.upload_done(session.caller().sid, ver);
        }
        if how.lock.is_none() {
            // Fails only if the lease was revoked since the commit.
            let _ = self.server.leases.release(&session.caller(), guard);
        }
        Ok(stored)
    }

    /// Creates or replaces a file from objects that are already stored. Errors: those of
    /// [`store`](Paths::store).
    pub async fn adopt(
        &self,
        user: &User,
        place: &Place,
        how: StoreOptions,
        content: (u64, Vec<Extent>),
    ) -> Result<Attr> {
        let session = self.session(user)?;
        let target = self.target((&session, user), place, how).await?;
        let guard = target.guard;
        let stored = self.commit(&session, target, how, content).await?;
        // Fails only if the lease was revoked since the commit.
        let _ = self.server.leases.release(&session.caller(), guard);
        Ok(stored)
    }

    async fn target(
        &self,
        (session, user): (&EphemeralSession, &User),
        place: &Place,
        how: StoreOptions,
    ) -> Result<Target> {
        let (dir, found) = match place {
            Place::File(_) => (None, Some(self.find(session, place).await?)),
            Place::Path(_) => {
                let (dir, name, found) = self.entry(session, place).await?;
                (Some((dir.ino, name)), found)
            }
        };
        let wrong = |text: String| Err(FsError::new(Code::StaleVersion, text));
        let Some(found) = found else {
            if how.if_version.is_some_and(|version| version != 0) {
                return wrong("the file does not exist any more".into());
            }
            if how.lock.is_some() {
                return Err(FsError::new(Code::Invalid, "the lock belongs to another file"));
            }
            return self.new_file(session, dir).await;
        };
        let guard = match how.lock {
            Some(lock) => self.lease_of(lock, user, Some(found.ino))?.guard,
            None => self.lease(session, found.ino).await?,
        };
        let version = self.reread(session, found.ino).await?.content_ver;
        let by_name = matches!(place, Place::Path(_));
        if how.if_version.is_some_and(|wanted| wanted != version || (wanted == 0 && by_name)) {
            return wrong(format!("the file has version {version}"));
        }
        Ok(Target { guard, base_ver: version, new: None })
    }

    /// What a store is about to replace. Fails with `StaleVersion` if another file has taken the
    /// name during the wait for the lease.
    async fn present(
        &self,
        session: &EphemeralSession,
        place: &Place,
        target: &Target,
    ) -> Result<Option<Attr>> {
        if target.new.is_some() {
            return Ok(None);
        }
        match self.find(session, place).await {
            Ok(attr) if attr.ino == target.guard.ino => Ok(Some(attr)),
            Err(error) if error.code != Code::NotFound => Err(error),
            _ => Err(FsError::new(Code::StaleVersion, "the file was replaced or removed")),
        }
    }

    /// Acquires the write lease, after its holder has committed its writes. Errors: `AccessDenied`;
    /// `Busy` on timeout.
    pub(super) async fn lease(&self, session: &EphemeralSession, ino: Ino) -> Result<Guard> {
        let request = LeaseRequest::for_upload(ino);
        let grant = session
            .retry(|caller| async move { self.server.leases.acquire(&caller, request).await })
            .await?;
        Ok(Guard { ino, grant: grant.id, fence: grant.fence })
    }

    async fn new_file(
        &self,
        session: &EphemeralSession,
        place: Option<(Ino, Name)>,
    ) -> Result<Target> {
        if let Some((dir, _)) = &place {
            // Check now, so that a denial does not come after the whole upload.
            self.server.reader.access(&session.caller(), *dir, WRITE | EXEC)?;
        }
        let drawn = session
            .retry(|caller| async move { self.server.mutator.reserve(&caller, 1).await })
            .await?;
        let guard = Guard { ino: drawn.ino, grant: GrantId(drawn.fence.0), fence: drawn.fence };
        Ok(Target { guard, base_ver: 0, new: place })
    }

    async fn commit(
        &self,
        session: &EphemeralSession,
        target: Target,
        how: StoreOptions,
        (size, extents): (u64, Vec<Extent>),
    ) -> Result<Attr> {
        let (Target { guard, base_ver, new }, who) = (target, session.caller().who);
        let set = SetAttr {
            mtime: how.mtime.map(SetTime::To),
            drop_suid: !who.may(Privilege::SetId),
            ..how.set
        };
        let commit = Commit {
            ino: guard.ino,
            base_ver,
            min_size: 0,
            size,
            extents: extents.clone(),
            set,
            attrs_only: false,
            later: false,
            trusted: true,
        };
        let stored = match new {
            None => {
                let mutation = Mutation { guards: vec![guard], ..Mutation::new(commit) };
                self.change(session, mutation).await?
            }
            Some((dir, name)) => {
                let make = MakeFile {
                    who,
                    dir,
                    name,
                    mode: NewMode { mode: how.mode, umask: 0 },
                    at: self.server.clock.wall(),
                    changed_at: None,
                    commit,
                };
                let make = |caller| {
                    let make = make.clone();
                    async move { self.server.mutator.make_received(&caller, guard, make, false).await }
                };
                let nothing = || FsError::new(Code::Io, "the change returned no attributes");
                session.retry(make).await?.outcome.object.ok_or_else(nothing)?
            }
        };
        self.server.compactor.touched(guard.ino, &extents);
        debug_assert_eq!(stored.kind, Kind::File);
        Ok(stored)
    }
}

/// Buffers uploaded data and writes it as one object per stripe.
pub(super) struct Upload<'a> {
    paths: &'a Paths,
    session: &'a EphemeralSession,
    /// The inode number in the names of its objects.
    ino: Ino,
    /// The version that they are written for.
    pub ver: Option<u64>,
    /// Bytes from `at` on, fewer than a stripe.
    stripe: BytesMut,
    at: u64,
    extents: Vec<Extent>,
    /// The in-flight object write, which overlaps with receiving the next stripe.
    writing: Option<JoinHandle<Result<()>>>,
}

impl<'a> Upload<'a> {
    pub fn new(paths: &'a Paths, session: &'a EphemeralSession, ino: Ino) -> Upload<'a> {
        Upload {
            paths,
            session,
            ino,
            ver: None,
            stripe: BytesMut::new(),
            at: 0,
            extents: Vec::new(),
            writing: None,
        }
    }

    /// The number of bytes received.
    pub fn end(&self) -> u64 {
        self.at + self.stripe.len() as u64
    }

    /// Bytes until the stripe is full.
    fn room(&self) -> u64 {
        STRIPE_UNIT - self.end() % STRIPE_UNIT
    }

    pub async fn take(&mut self, piece: Piece) -> Result<()> {
        let len = match &piece {
            Piece::Data(bytes, _) => bytes.len() as u64,
            Piece::Hole(len) => *len,
        };
        if self.end().checked_add(len).is_none_or(|end| end > FILE_SIZE_MAX) {
            return Err(FsError::new(Code::FileTooBig, "the file would be too large"));
        }
        match piece {
            Piece::Data(bytes, crc) => {
                if crc.is_some_and(|crc| crc32c::crc32c(&bytes) != crc) {
                    let text = format!("bytes at {} were corrupted in transit", self.end());
                    return Err(FsError::new(Code::BadChecksum, text));
                }
                self.add(bytes).await
            }
            Piece::Hole(len) => self.skip(len).await,
        }
    }

    async fn add(&mut self, mut bytes: Bytes) -> Result<()> {
        while !bytes.is_empty() {
            let part = bytes.split_to(bytes.len().min(self.room() as usize));
            self.stripe.extend_from_slice(&part);
            if self.end().is_multiple_of(STRIPE_UNIT) {
                self.write().await?;
            }
        }
        Ok(())
    }

    async fn skip(&mut self, len: u64) -> Result<()> {
        if self.stripe.is_empty() {
            self.at += len;
            return Ok(());
        }
        if len < HOLE_MIN {
            return self.add(Bytes::from(vec![0; len as usize])).await;
        }
        self.write().await?;
        self.at += len;
        Ok(())
    }

    /// Writes the buffered part of the stripe as an object.
    async fn write(&mut self) -> Result<()> {
        let bytes = std::mem::take(&mut self.stripe).freeze();
        let range = Range::of_len(self.at, bytes.len() as u64);
        self.at = range.end;
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        let born = match self.ver {
            Some(ver) => ver,
            None => {
                let new = self
                    .paths
                    .server
                    .uploads
                    .reserve_version(self.session.caller().sid, None)
                    .await?;
                *self.ver.insert(new)
            }
        };
        let count = self.extents.len() as u32;
        let name = self.paths.server.uploads.object_name(self.ino, born, count, range.start)?;
        self.written().await?;
        self.paths.server.uploads.make_room(range.len()).await;
        let objects = self.paths.server.objects.clone();
        self.writing = Some(tokio::spawn(async move { objects.write(name, bytes).await }));
        self.extents.push(Extent { range, source: extent::Source::Object(name, 0) });
        Ok(())
    }

    /// Waits for the in-flight object write.
    async fn written(&mut self) -> Result<()> {
        let Some(writing) = self.writing.take() else { return Ok(()) };
        writing.await.map_err(|_| FsError::new(Code::Io, "the disk task was interrupted"))?
    }

    /// Completes the upload, and returns its size and extents.
    pub async fn finish(&mut self) -> Result<(u64, Vec<Extent>)> {
        let size = self.end();
        if self.stripe.len() as u64 > INLINE_MAX {
            self.write().await?;
        } else if !self.stripe.is_empty() {
            let bytes = std::mem::take(&mut self.stripe).freeze();
            let range = Range::of_len(self.at, bytes.len() as u64);
            self.extents.push(Extent { range, source: extent::Source::Inline(bytes) });
        }
        self.written().await?;
        Ok((size, std::mem::take(&mut self.extents)))
    }
}
