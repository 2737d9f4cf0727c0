//! Writes a whole file: the data is uploaded first and then committed atomically.

use super::{Paths, Piece, Place, TargetCheck, User, not_found};
use crate::nameserver::data::charge::Charge;
use crate::nameserver::data::guards::LeaseGuard;
use crate::nameserver::data::stream::{UploadStream, UploadedData};
use crate::nameserver::data::write::FileChange;
use crate::nameserver::op::{Commit, MakeFile, Precondition, target_changed};
use crate::nameserver::second_copy;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::request_memory::receive;
use dfs_core::access::{EXEC, Privilege, WRITE};
use dfs_core::attr::{Attr, Kind, NewMode, S_ISGID, SetAttr, SetTime};
use dfs_core::extent::Extent;
use dfs_core::file_lock::Token;
use dfs_core::name::Name;
use dfs_core::quota::Usage;
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::link::Link;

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

    /// The number of bytes, if it is known and there are no holes.
    fn expected_len(&self) -> Option<u64> {
        None
    }
}

/// The client of an upload, which may also write objects itself.
pub trait UploadSource: Send {
    /// Applies the client's next message, and returns whether more follow. An error leaves the
    /// file unchanged.
    fn feed(&mut self, stream: &mut UploadStream<'_>) -> impl Future<Output = Result<bool>> + Send;
}

impl<S: Source> UploadSource for S {
    async fn feed(&mut self, stream: &mut UploadStream<'_>) -> Result<bool> {
        if let Some(len) = self.expected_len().filter(|_| stream.end() == 0) {
            stream.expect(len).await?;
        }
        let link = self.link();
        let Some(piece) = receive(&link, self.next()).await?? else { return Ok(false) };
        stream.take(piece).await.map(|()| true)
    }
}

/// The destination file of an upload.
pub(super) struct Target<'a> {
    pub(super) lease: LeaseGuard<'a>,
    base_ver: u64,
    /// The directory and name, if the file is new.
    pub(super) new: Option<(Ino, Name)>,
    /// The path that must still lead to it at the commit.
    path: Option<Place>,
    /// The directory, owner and group that its data is charged to, and its present usage.
    account: ((Ino, u32, u32), Usage),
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
        source: &mut impl UploadSource,
    ) -> Result<Attr> {
        self.store_if(user, place, (how, None), source).await
    }

    /// Like [`store`](Paths::store), if `precondition` accepts the file once the lease is held.
    pub async fn store_if(
        &self,
        user: &User,
        place: &Place,
        (how, precondition): (StoreOptions, Option<TargetCheck<'_>>),
        source: &mut impl UploadSource,
    ) -> Result<Attr> {
        let result = async {
            let lease = how.lock.map(|lock| self.lease_of(lock, user, None)).transpose()?;
            let own = lease.is_none().then(|| self.session(user)).transpose()?;
            let session = lease.as_ref().map(|lease| &lease.session).or(own.as_ref());
            let session =
                session.ok_or_else(|| FsError::new(Code::Io, "the upload has no session"))?;
            let target = self.target(session, user, place, how).await?;
            if let Some(precondition) = precondition {
                precondition(self.current_attr(session, place, &target).await?.as_ref())?;
            }
            let mut stream = self.upload_to(session, &target);
            while source.feed(&mut stream).await? {
                how.lock.map(|lock| self.lease_of(lock, user, None)).transpose()?;
            }
            let uploaded = stream.finish().await?;
            if let Some(precondition) = precondition {
                precondition(self.current_attr(session, place, &target).await?.as_ref())?;
            }
            self.commit(session, target, how, uploaded).await
        };
        self.explain(user, &[place], result.await).await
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
        let result = async {
            let session = self.session(user)?;
            let target = self.target(&session, user, place, how).await?;
            let (size, extents) = content;
            self.commit(&session, target, how, UploadedData { size, extents, guard: None }).await
        };
        self.explain(user, &[place], result.await).await
    }

    /// Starts to receive the data of a file, which its quotas limit.
    pub(super) fn upload_to<'a>(
        &'a self,
        session: &'a EphemeralSession,
        target: &Target<'_>,
    ) -> UploadStream<'a> {
        let mut stream = self.server.writer.upload(session, target.lease.grant().ino);
        let (of, present) = target.account;
        stream.charge_to(Charge::new(&self.server.catalog, of, present));
        stream
    }

    pub(super) async fn target<'a>(
        &'a self,
        session: &'a EphemeralSession,
        user: &User,
        place: &Place,
        how: StoreOptions,
    ) -> Result<Target<'a>> {
        let (dir, found) = match place {
            Place::File(_) => (None, Some(self.find(session, place).await?)),
            Place::Path(_) => {
                let (dir, name, found) = self.entry(session, place).await?;
                (Some((dir, name)), found)
            }
        };
        let wrong = |text: String| Err(FsError::new(Code::StaleVersion, text));
        let Some(found) = found else {
            if how.if_version.is_some_and(|version| version != 0) {
                return wrong("the file does not exist any more".into());
            }
            require!(how.lock.is_none(), Invalid, "the lock belongs to another file");
            let (dir, name) = dir.ok_or_else(not_found)?;
            return self.new_file(session, &dir, name, place, how).await;
        };
        let writer = &self.server.writer;
        let lease = match how.lock {
            Some(lock) => {
                writer.borrow_lease(session, self.lease_of(lock, user, Some(found.ino))?.guard)
            }
            None => writer.lease(session, found.ino).await?,
        };
        let found = self.reread(session, found.ino).await?;
        let (version, by_name) = (found.content_ver, matches!(place, Place::Path(_)));
        let is_stale =
            |wanted| !Precondition::Version(wanted).holds(&found) || (wanted == 0 && by_name);
        if how.if_version.is_some_and(is_stale) {
            return wrong(format!("the file has version {version}"));
        }
        // The holder of a lock has the file open.
        let path = (by_name && how.lock.is_none()).then(|| place.clone());
        let account = ((found.parent, found.uid, found.gid), Usage::of(&found));
        Ok(Target { lease, base_ver: version, new: None, path, account })
    }

    /// What a store is about to replace. Fails with `StaleVersion` if another file has taken the
    /// name since it was looked up.
    async fn current_attr(
        &self,
        session: &EphemeralSession,
        place: &Place,
        target: &Target<'_>,
    ) -> Result<Option<Attr>> {
        if target.new.is_some() {
            return Ok(None);
        }
        match self.find(session, place).await {
            Ok(attr) if Precondition::Inode(target.lease.grant().ino).holds(&attr) => {
                Ok(Some(attr))
            }
            Err(error) if error.code != Code::NotFound => Err(error),
            _ => Err(target_changed()),
        }
    }

    async fn new_file<'a>(
        &'a self,
        session: &'a EphemeralSession,
        dir: &Attr,
        name: Name,
        place: &Place,
        how: StoreOptions,
    ) -> Result<Target<'a>> {
        let caller = session.caller();
        // Check now, so that a denial does not come after the whole upload.
        self.server.reader.access(&caller, dir.ino, WRITE | EXEC)?;
        let lease = self.server.writer.lease_new_file(session).await?;
        let gid = if dir.mode & S_ISGID == 0 { caller.who.gid } else { dir.gid };
        let of = (dir.ino, how.set.uid.unwrap_or(caller.who.uid), how.set.gid.unwrap_or(gid));
        let (new, path) = (Some((dir.ino, name)), Some(place.clone()));
        Ok(Target { lease, base_ver: 0, new, path, account: (of, Usage::default()) })
    }

    /// Fails with `StaleVersion` unless the path of an upload still leads to its file, or to the
    /// directory of a new one. The lookups also make other clients send their pending changes.
    async fn check_path(&self, session: &EphemeralSession, target: &Target<'_>) -> Result<()> {
        let Some(place @ Place::Path(names)) = &target.path else { return Ok(()) };
        let (path, wanted) = match &target.new {
            Some((dir, _)) => (place.split()?.1, *dir),
            None => (&names[..], target.lease.grant().ino),
        };
        match self.lookup_path(session, path).await? {
            Some(found) if Precondition::Inode(wanted).holds(&found) => Ok(()),
            _ => Err(target_changed()),
        }
    }

    pub(super) async fn commit(
        &self,
        session: &EphemeralSession,
        target: Target<'_>,
        how: StoreOptions,
        uploaded: UploadedData<'_>,
    ) -> Result<Attr> {
        Box::pin(self.check_path(session, &target)).await?;
        let (Target { lease, base_ver, new, path, .. }, who) = (target, session.caller().who);
        let set = SetAttr {
            mtime: how.mtime.map(SetTime::To),
            drop_suid: !who.may(Privilege::SetId),
            ..how.set
        };
        let commit = Commit {
            ino: lease.grant().ino,
            base_ver,
            min_size: 0,
            size: uploaded.size,
            extents: uploaded.extents,
            set,
            attrs_only: false,
            later: false,
            trusted: true,
        };
        let change = match new {
            None => FileChange::Update(commit),
            Some((dir, name)) => {
                let make = MakeFile {
                    who,
                    dir,
                    name,
                    mode: NewMode::unpack(how.mode),
                    at: self.server.clock.wall(),
                    changed_at: None,
                    commit,
                };
                FileChange::Create { make: Box::new(make), left_over: false }
            }
        };
        let stored = self.server.writer.store(lease, uploaded.guard, change, path.as_ref()).await?;
        debug_assert_eq!(stored.kind, Kind::File);
        if !self.own {
            Box::pin(second_copy::for_program(&self.server)).await?;
        }
        Ok(stored)
    }
}
