//! The write path: every change of file data, from mounts and from the path API.
//!
//! A write takes these steps in order: lease, upload, commit, end of the upload, compaction hint,
//! release. The upload protects the objects until the commit counts their references, so it must
//! not end while the commit can still be accepted. The lease is released last, so that the next
//! holder sees the new version.
//!
//! A mount takes the first two steps in requests of its own, and keeps its lease and upload after a
//! failure so that it can retry. For other callers, the `guards` undo them.

use super::compact::Compactor;
use super::guards::{LeaseGuard, UploadGuard};
use super::stream::{Piece, UploadStream, UploadedData};
use super::uploads::UploadManager;
use crate::nameserver::Caller;
use crate::nameserver::locks::leases::Leases;
use crate::nameserver::locks::persistent::PersistentLocks;
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::mutation::{Applied, Guard, Mutation};
use crate::nameserver::namespace::mutate::Mutator;
use crate::nameserver::namespace::preallocation::PreallocatedRange;
use crate::nameserver::namespace::reads::Reader;
use crate::nameserver::op::{
    AtPath, CloneRange, Commit, MakeFile, Transaction, Truncate, Write, WriteExtents,
};
use crate::nameserver::replies::busy;
use crate::nameserver::resolve::Place;
use crate::nameserver::session::ephemeral::EphemeralSession;
use crate::nameserver::state::State;
use crate::nameserver::state::writers::WriteTarget;
use bytes::Bytes;
use dfs_core::attr::Attr;
use dfs_core::extent::{self, Extent, ObjectName, Source};
use dfs_core::grant::Mode;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, GrantId, Ino, Result, SessionId, token};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// Maximum attempts to reacquire a lease that a concurrent call released.
const LEASE_TRIES: usize = 8;

/// Maximum attempts of a transaction while the files to be written keep being replaced.
const TRANSACTION_TRIES: usize = 8;

/// New content for a file.
#[derive(Clone)]
pub enum FileChange {
    /// Commits to an existing file.
    Update(Commit),
    /// Creates the file with its preallocated inode number.
    Create {
        make: Box<MakeFile>,
        /// A previous daemon of the mount created it.
        left_over: bool,
    },
}

impl FileChange {
    fn commit(&self) -> &Commit {
        match self {
            FileChange::Update(commit) => commit,
            FileChange::Create { make, .. } => &make.commit,
        }
    }

    /// The ranges that need a compaction check: the new extents, and the end after a truncation.
    fn ranges(&self) -> Vec<Range> {
        let Commit { extents, min_size, .. } = self.commit();
        extents.iter().map(|extent| extent.range).chain(cut_at(*min_size)).collect()
    }
}

/// The commit of a mount, which has the lease and has uploaded the objects.
pub struct MountCommit {
    pub grant: Guard,
    pub change: FileChange,
    /// The version of the upload; 0 if there is none.
    pub upload: u64,
    /// Release the lease after the commit.
    pub release: bool,
}

/// The commit of a client that has tokens and has uploaded the objects.
pub struct TokenCommit {
    pub tokens: Vec<Guard>,
    pub write: WriteExtents,
    /// The version of the upload; 0 if there is none.
    pub upload: u64,
    /// Invalidate the caller's own cache too.
    pub invalidate_caller: bool,
}

/// A write of a client without tokens.
pub struct RangeWrite {
    pub ino: Ino,
    /// The file offset; `None` appends.
    pub at: Option<u64>,
    pub data: Bytes,
    /// Invalidate the caller's own cache too.
    pub invalidate_caller: bool,
}

/// Why a transaction failed.
pub struct TransactionError {
    pub error: FsError,
    /// The index of the part that failed, in the conditions followed by the changes.
    pub part: Option<u32>,
}

impl From<FsError> for TransactionError {
    fn from(error: FsError) -> TransactionError {
        TransactionError { error, part: None }
    }
}

/// Executes all changes of file data.
pub struct Writer {
    state: Arc<State>,
    reader: Arc<Reader>,
    mutator: Arc<Mutator>,
    leases: Arc<Leases>,
    persistent_locks: Arc<PersistentLocks>,
    uploads: Arc<UploadManager>,
    compactor: Arc<Compactor>,
}

impl Writer {
    constructor! {
        state: State,
        reader: Reader,
        mutator: Mutator,
        leases: Leases,
        persistent_locks: PersistentLocks,
        uploads: UploadManager,
        compactor: Compactor,
    }

    /// Acquires the write lease, after its holder has committed its writes. Errors: `AccessDenied`;
    /// `Busy` on timeout.
    pub async fn lease<'a>(
        &'a self,
        session: &'a EphemeralSession,
        ino: Ino,
    ) -> Result<LeaseGuard<'a>> {
        let grant = self.leases.acquire_for(session, LeaseRequest::for_upload(ino)).await?;
        Ok(LeaseGuard::new(&self.leases, session, grant))
    }

    /// Preallocates an inode number. Its lease is granted when the file is created.
    pub async fn lease_new_file<'a>(
        &'a self,
        session: &'a EphemeralSession,
    ) -> Result<LeaseGuard<'a>> {
        let new = session.retry(|caller| async move { self.mutator.reserve(&caller, 1).await });
        let PreallocatedRange { ino, fence, .. } = new.await?;
        Ok(LeaseGuard::new(&self.leases, session, Guard { ino, grant: GrantId(fence.0), fence }))
    }

    /// Uses a lease that the session has and keeps, such as that of a timed lock.
    pub fn borrow_lease<'a>(
        &'a self,
        session: &'a EphemeralSession,
        grant: Guard,
    ) -> LeaseGuard<'a> {
        LeaseGuard::borrowed(&self.leases, session, grant)
    }

    /// Starts to receive data. `ino` is the inode number in the names of its objects.
    pub fn upload<'a>(&'a self, session: &'a EphemeralSession, ino: Ino) -> UploadStream<'a> {
        UploadStream::new(&self.state, &self.uploads, session, ino)
    }

    /// Commits what a mount has uploaded. Also returns whether the disk has ample free space.
    pub async fn commit(&self, caller: &Caller, commit: MountCommit) -> Result<(Applied, bool)> {
        let MountCommit { grant, change, upload, release } = commit;
        if let Some(stored) =
            self.check_objects(caller, grant.ino, &change.commit().extents).await?
        {
            return Ok((stored, false));
        }
        let ranges = change.ranges();
        let applied = self.apply(caller.clone(), grant, change, None).await?;
        self.end_upload(caller.sid, Some(upload));
        self.compactor.note_written(grant.ino, ranges);
        if release {
            // Fails only if the grant was revoked since the commit.
            let _ = self.leases.release(caller, grant);
        }
        Ok((applied, self.mutator.has_ample_space()))
    }

    /// The stored reply, if the call was executed before.
    pub(super) fn stored_reply(&self, caller: &Caller) -> Result<Option<Applied>> {
        self.mutator.stored_reply(caller)
    }

    /// Commits ranges that a client has written under its tokens.
    pub async fn commit_ranges(&self, caller: Caller, commit: TokenCommit) -> Result<Applied> {
        let TokenCommit { tokens, write, upload, invalidate_caller } = commit;
        let (ino, sid) = (write.ino, caller.sid);
        require!(!write.extents.is_empty(), Invalid, "the commit has no extents");
        if let Some(stored) = self.check_objects(&caller, ino, &write.extents).await? {
            return Ok(stored);
        }
        // While the tokens last, no other client can move the end of the file into these ranges.
        let size = self.state.store.inode(ino)?.map_or(u64::MAX, |row| row.attr.size);
        let written: Vec<Range> = write.extents.iter().map(|extent| extent.range).collect();
        let ranges = written.iter().map(|range| token::required(Mode::Write, *range, size));
        let mutation = Mutation {
            guards: tokens,
            ranges: ranges.collect(),
            told: invalidate_caller,
            ..Mutation::new(write)
        };
        let applied = self.mutator.mutate(caller, mutation).await?;
        self.end_upload(sid, Some(upload).filter(|version| *version != 0));
        self.compactor.note_written(ino, written);
        Ok(applied)
    }

    /// Checks that the objects of a commit belong to an upload of the caller. A retried commit
    /// finds its upload ended, and gets its stored reply.
    async fn check_objects(
        &self,
        caller: &Caller,
        ino: Ino,
        extents: &[Extent],
    ) -> Result<Option<Applied>> {
        let ends = object_ends(extents);
        if let Some(bucket) = self.state.objects.bucket() {
            // Another leader may have uploaded them.
            for (name, _) in ends.clone() {
                if self.uploads.may_upload(caller, name).is_ok() {
                    Box::pin(bucket.content_len(name)).await?;
                }
            }
        }
        let check = |(name, end)| self.uploads.check_object(caller, name, ino, end);
        match ends.into_iter().try_for_each(check) {
            Ok(()) => Ok(None),
            Err(error) => self.mutator.stored_reply(caller)?.ok_or(error).map(Some),
        }
    }

    /// Commits the content of a whole file in the session of its lease. An existing file must still
    /// be at `place`, if that is given.
    pub async fn store(
        &self,
        lease: LeaseGuard<'_>,
        upload: Option<UploadGuard<'_>>,
        change: FileChange,
        place: Option<&Place>,
    ) -> Result<Attr> {
        let (session, grant) = (lease.session(), lease.grant());
        let upload = upload.map(UploadGuard::begin_commit);
        let applied =
            session.retry(|caller| self.apply(caller, grant, change.clone(), place)).await?;
        self.end_upload(session.caller().sid, upload);
        self.compactor.note_written(grant.ino, change.ranges());
        drop(lease);
        applied
            .outcome
            .object
            .ok_or_else(|| FsError::new(Code::Io, "the change returned no attributes"))
    }

    /// Writes a range for a mount, exactly once. The upload and the lease belong to
    /// `session`, so the mount's own unsaved data is committed first. The lease ends with it.
    pub async fn write_range(
        &self,
        caller: Caller,
        session: EphemeralSession,
        write: RangeWrite,
    ) -> Result<Applied> {
        let RangeWrite { ino, at, data, invalidate_caller } = write;
        let session = Arc::new(session);
        let mut stream = self.upload(&session, ino);
        stream.take(Piece::Data(data, None)).await?;
        let UploadedData { size: len, extents, guard } = stream.finish().await?;
        // The offset of an append is not known yet, and other writers need not wait for the upload.
        self.lease_range(&session, ino, at.map_or(Range::ALL, |at| Range::of_len(at, len))).await?;
        let write = Write { ino, at, len, stored: extents.clone() };
        let mutation = Mutation { told: invalidate_caller, ..Mutation::new(write) };
        let upload = guard.map(UploadGuard::begin_commit);
        // The mutation is the mount's, so the end of `session` would not stop it. The session must
        // outlast it, or it would commit objects that have been collected.
        let applied = self.mutator.mutate_holding(caller, mutation, session.clone()).await?;
        self.end_upload(session.caller().sid, upload);
        let at = match at {
            Some(at) => at,
            None => self.size_of(&session, ino).await?.saturating_sub(len),
        };
        let written = extent::share(&extents, Range::new(0, len), at, STRIPE_UNIT);
        self.compactor.note_written(ino, written.iter().map(|extent| extent.range));
        Ok(applied)
    }

    /// Acquires a lease for writing `range`, which includes the end of the file if that will move.
    async fn lease_range(&self, session: &EphemeralSession, ino: Ino, range: Range) -> Result<()> {
        let request = LeaseRequest::for_range(ino, Mode::Write, range);
        for _ in 0..LEASE_TRIES {
            let guard = self.leases.acquire_for(session, request).await?;
            let size = self.state.store.inode(ino)?.map_or(u64::MAX, |row| row.attr.size);
            let (sid, required) = (session.caller().sid, token::required(Mode::Write, range, size));
            let Guard { grant, fence, .. } = guard;
            if self.state.lock().grants.check_commit(sid, ino, grant, fence, required).is_ok() {
                return Ok(());
            }
            // The file was truncated during the wait.
            self.leases.end(&session.caller(), guard);
        }
        Err(busy("file"))
    }

    /// Sets the size of a file, under a lease that lasts for this change only.
    pub async fn truncate(&self, caller: Caller, truncate: Truncate) -> Result<Applied> {
        let Truncate { ino, size, .. } = truncate;
        let applied = self.mutate_under_lease(caller, ino, Mutation::new(truncate)).await?;
        if let Some(cut) = cut_at(size) {
            self.compactor.note_written(ino, [cut]);
        }
        Ok(applied)
    }

    /// Clones a range under the mount's lease on the destination.
    pub async fn clone_range(
        &self,
        caller: Caller,
        grant: Guard,
        clone: CloneRange,
    ) -> Result<Applied> {
        let (offset, len) = (clone.dst_off, clone.len);
        let mutation = Mutation { guards: vec![grant], ..Mutation::new(clone) };
        let applied = self.mutator.mutate(caller, mutation).await?;
        self.compactor.note_written(grant.ino, [Range::of_len(offset, len)]);
        Ok(applied)
    }

    /// Commits a transaction under the leases of the files that it overwrites. Returns an upper
    /// bound of all content versions stored so far.
    pub async fn transact(
        &self,
        session: &EphemeralSession,
        upload: Option<UploadGuard<'_>>,
        transaction: Transaction,
    ) -> Result<u64, TransactionError> {
        let upload = upload.map(UploadGuard::begin_commit);
        let mut leases = BTreeMap::new();
        if !transaction.conditions.is_empty() || !transaction.changes.is_empty() {
            self.lease_and_apply(session, transaction, &mut leases).await?;
        }
        // Under the leases, so that the next version of these files is above the bound.
        let bound = UploadGuard::begin(&self.uploads, session).await?.version();
        self.end_upload(session.caller().sid, upload);
        drop(leases);
        Ok(bound)
    }

    async fn lease_and_apply<'a>(
        &'a self,
        session: &'a EphemeralSession,
        mut transaction: Transaction,
        leases: &mut BTreeMap<Ino, LeaseGuard<'a>>,
    ) -> Result<(), TransactionError> {
        for _ in 0..TRANSACTION_TRIES {
            transaction.leased = leases.keys().copied().collect();
            let written = self.mutator.written_by(&session.caller(), &transaction).await?;
            if written.iter().all(|ino| leases.contains_key(ino)) {
                let guards = leases.values().map(LeaseGuard::grant).collect();
                let mutation = Mutation { guards, ..Mutation::new(transaction.clone()) };
                match Box::pin(self.persistent_locks.mutate_when_unlocked(session, mutation)).await
                {
                    // A path now refers to another file, or a lease was revoked. The leases that
                    // are still valid stay with the session, so no other writer gets in between.
                    Err(error) if error.code == Code::Fenced => {
                        for lease in std::mem::take(leases).into_values() {
                            lease.keep();
                        }
                    }
                    Err(error) => {
                        let caller = session.caller();
                        let part = self.mutator.failed_part(&caller, transaction, error.clone());
                        return Err(TransactionError { part: part.await, error });
                    }
                    Ok(_) => return Ok(()),
                }
            }
            // Lock order: ascending inode number, as for every taker of several leases.
            for ino in written {
                if let Entry::Vacant(free) = leases.entry(ino) {
                    free.insert(self.lease(session, ino).await?);
                }
            }
        }
        Err(FsError::new(Code::Busy, "the files keep being replaced").into())
    }

    /// Executes a change that needs the write lease only for its duration, such as a truncation by
    /// path. The lease is released afterwards unless the session already held it.
    pub async fn mutate_under_lease(
        &self,
        caller: Caller,
        ino: Ino,
        mut mutation: Mutation,
    ) -> Result<Applied> {
        let request = LeaseRequest::for_change(ino);
        for _ in 0..LEASE_TRIES {
            let grant = self.leases.acquire(&caller, request).await?;
            let guard = Guard { ino, grant: grant.id, fence: grant.fence };
            mutation.guards = vec![guard];
            let answer = self.mutator.mutate(caller.clone(), mutation.clone()).await;
            self.leases.end_passing(&caller, guard);
            match answer {
                // A concurrent call of the same session released the shared lease.
                Err(error) if error.code == Code::Fenced => continue,
                answer => return answer,
            }
        }
        Err(busy("lease"))
    }

    async fn apply(
        &self,
        caller: Caller,
        grant: Guard,
        change: FileChange,
        place: Option<&Place>,
    ) -> Result<Applied> {
        match change {
            FileChange::Update(commit) => {
                let mutation = match place.cloned() {
                    Some(place) => Mutation::new(AtPath { commit, place }),
                    None => Mutation::new(commit),
                };
                let mutation = Mutation { guards: vec![grant], ..mutation };
                self.mutator.mutate(caller, mutation).await
            }
            FileChange::Create { make, left_over } => {
                self.state.writers.record(WriteTarget::File(grant.ino), make.who.uid);
                self.mutator.make_file(&caller, grant, *make, left_over).await
            }
        }
    }

    async fn size_of(&self, session: &EphemeralSession, ino: Ino) -> Result<u64> {
        let found =
            session.retry(|caller| async move { self.reader.attributes(&caller, ino).await });
        match found.await {
            Ok((attr, _)) => Ok(attr.size),
            Err(error) if error.code == Code::Stale => {
                Err(FsError::new(Code::NotFound, error.message))
            }
            Err(error) => Err(error),
        }
    }

    /// Ends an upload whose commit has succeeded.
    fn end_upload(&self, sid: SessionId, version: Option<u64>) {
        version.into_iter().for_each(|version| self.uploads.upload_done(sid, version));
    }
}

/// The place at which a truncation to `size` cuts a stripe; `None` at a stripe boundary.
fn cut_at(size: u64) -> Option<Range> {
    (!size.is_multiple_of(STRIPE_UNIT)).then(|| Range::of_len(size, 1))
}

/// The objects that the extents refer to, each with the highest end offset used.
fn object_ends(extents: &[Extent]) -> BTreeMap<ObjectName, u64> {
    let mut ends = BTreeMap::new();
    for extent in extents {
        if let Source::Object(name, off) = extent.source {
            let end: &mut u64 = ends.entry(name).or_default();
            *end = (*end).max(off.saturating_add(extent.range.len()));
        }
    }
    ends
}
