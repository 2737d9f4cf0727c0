//! Traits shared by all requests and replies.

use crate::v1::*;
use crate::{fail, status};
use dfs_core::extent;
use dfs_core::{Code, FsError, Result};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Response, Status};

/// In `OneCall.after`: start the call when all earlier ones have been answered.
pub const AFTER_ALL: u64 = u64::MAX;

/// A request that carries a [`Caller`].
pub trait Request: Clone + Send + 'static {
    /// Sets the caller and the operation ID.
    fn set_caller(&mut self, caller: Caller);
    /// The caller. A missing one is session 0, which never exists.
    fn caller(&self) -> Caller;
    /// Session and operation number, for logs.
    fn identity(&self) -> (u64, u64);
}

/// A reply that may carry an error.
pub trait Reply: Default + Send + 'static {
    /// The error, if any.
    fn refusal(&self) -> Option<&Fail>;
    /// A reply that carries `error`.
    fn refuse(error: &FsError) -> Self;

    /// The reply, or the error it carries.
    fn into_result(self) -> Result<Self> {
        match self.refusal() {
            Some(fail) => Err(fail::from_wire(fail)),
            None => Ok(self),
        }
    }
}

/// Awaits one attempt of a call. Fails with the reply's error, or `Unavailable` after `limit`.
pub async fn answer<R: Reply>(
    limit: Duration,
    call: impl Future<Output = Result<Response<R>, Status>>,
) -> Result<R> {
    let late = |_| FsError::new(Code::Unavailable, "the request timed out");
    let answered = timeout(limit, call).await.map_err(late)?;
    answered.map_err(|status| status::to_error(&status))?.into_inner().into_result()
}

/// The session of a change that a client can journal; `None` for other calls.
pub fn session_of_change(request: &one_call::Request) -> Option<u64> {
    use one_call::Request as Call;
    let (session, _) = match request {
        Call::SetAttr(request) => request.identity(),
        Call::Create(request) => request.identity(),
        Call::Mknod(request) => request.identity(),
        Call::Mkdir(request) => request.identity(),
        Call::Symlink(request) => request.identity(),
        Call::Link(request) => request.identity(),
        Call::Unlink(request) => request.identity(),
        Call::Rmdir(request) => request.identity(),
        Call::Rename(request) => request.identity(),
        Call::SetXattr(request) => request.identity(),
        Call::RemoveXattr(request) => request.identity(),
        Call::Commit(request) => request.identity(),
        Call::CommitRanges(request) => request.identity(),
        _ => return None,
    };
    Some(session)
}

/// The error in the reply to such a change; `None` if it succeeded, and for other calls.
pub fn refusal_of_change(reply: &one_answer::Reply) -> Option<FsError> {
    use one_answer::Reply as Answer;
    let refusal = match reply {
        Answer::SetAttr(reply) | Answer::SetXattr(reply) | Answer::RemoveXattr(reply) => {
            reply.refusal()
        }
        Answer::Mkdir(reply) | Answer::Symlink(reply) | Answer::Link(reply) => reply.refusal(),
        Answer::Unlink(reply) | Answer::Rmdir(reply) => reply.refusal(),
        Answer::Rename(reply) => reply.refusal(),
        Answer::Create(reply) => reply.refusal(),
        Answer::Mknod(reply) => reply.refusal(),
        Answer::Commit(reply) | Answer::CommitRanges(reply) => reply.refusal(),
        Answer::Unread(unread) => {
            return Some(status::to_error(&status::from_unread(unread.clone())));
        }
        _ => None,
    };
    refusal.map(fail::from_wire)
}

/// A request that gets the stored reply of a commit. It names no grant, so the server refuses it if
/// the commit has not been executed.
pub fn probe_of_commit(request: one_call::Request) -> Option<one_call::Request> {
    let one_call::Request::Commit(CommitReq { caller, ino, .. }) = request else { return None };
    Some(one_call::Request::Commit(CommitReq { caller, ino, ..CommitReq::default() }))
}

/// The content of the version that a commit creates, if it is small and the request has all of it.
pub fn content_of_commit(request: &one_call::Request) -> Option<Vec<u8>> {
    let one_call::Request::Commit(commit) = request else { return None };
    let is_whole = commit.grant != 0 && !commit.attrs_only && commit.min_size == 0;
    if !is_whole || commit.size > dfs_core::limits::INLINE_MAX {
        return None;
    }
    let mut content = vec![0; commit.size as usize];
    for extent in &commit.extents {
        let extent::Extent { range, source } = crate::convert::extent_from(extent.clone()).ok()?;
        let part = content.get_mut(range.start as usize..range.end as usize)?;
        match source {
            extent::Source::Inline(bytes) if bytes.len() == part.len() => {
                part.copy_from_slice(&bytes)
            }
            extent::Source::Hole => {}
            _ => return None,
        }
    }
    Some(content)
}

macro_rules! requests {
    ($($name:ident),* $(,)?) => {$(
        impl Request for $name {
            fn set_caller(&mut self, caller: Caller) {
                self.caller = Some(caller);
            }
            fn caller(&self) -> Caller {
                self.caller.clone().unwrap_or_default()
            }
            fn identity(&self) -> (u64, u64) {
                self.caller.as_ref().map_or((0, 0), |caller| (caller.sid, caller.op_id))
            }
        }
    )*};
}

macro_rules! replies {
    ($($name:ident),* $(,)?) => {$(
        impl Reply for $name {
            fn refusal(&self) -> Option<&Fail> {
                self.fail.as_ref()
            }
            #[allow(clippy::needless_update)] // some replies have no other field
            fn refuse(error: &FsError) -> Self {
                Self { fail: Some(fail::to_wire(error)), ..Self::default() }
            }
        }
    )*};
}

requests!(
    ReclaimReq,
    ReclaimDoneReq,
    CloseReq,
    LookupReq,
    LookupPathReq,
    GetAttrReq,
    SetAttrReq,
    ReadDirReq,
    CreateReq,
    MkdirReq,
    MknodReq,
    SymlinkReq,
    LinkReq,
    UnlinkReq,
    RmdirReq,
    RenameReq,
    GetXattrsReq,
    SetXattrReq,
    RemoveXattrReq,
    StatFsReq,
    AccessReq,
    FlushReq,
    DelegateReq,
    GetEventsReq,
    GetContentReq,
    GetContentsReq,
    AcquireReq,
    ReleaseReq,
    RescueReq,
    NewUploadReq,
    AllowReq,
    ReserveReq,
    CommitReq,
    CloneReq,
    ReadRangeReq,
    WriteRangeReq,
    CommitRangesReq,
    LockReq,
    UnlockReq,
    TestLockReq,
    ObjectHeader,
    ReadObjectReq,
);

replies!(
    EstablishRep,
    Attached,
    ReclaimRep,
    ReclaimDoneRep,
    CloseRep,
    EntryRep,
    AttrRep,
    ReadDirRep,
    CreateRep,
    RemoveRep,
    RenameRep,
    XattrsRep,
    StatFsRep,
    AccessRep,
    FlushRep,
    DelegateRep,
    GetEventsRep,
    ContentRep,
    ContentsRep,
    AcquireRep,
    ReleaseRep,
    NewUploadRep,
    ReserveRep,
    CommitRep,
    LockRep,
    UnlockRep,
    TestLockRep,
    CreateObjectRep,
    ReadObjectRep,
    CollectRep,
    StatusRep,
    WhoHasRep,
    LocksRep,
    BreakLocksRep,
    DropSessionRep,
    NodeRep,
    UnlockFileRep,
    ListRep,
    FetchRep,
    UploadRep,
    DownloadRep,
    DigestsRep,
    FileDigestsRep,
    FilesRep,
    SendPartRep,
    FileResult,
    DeleteRep,
    NamesRep,
    TableRep,
    MountRep,
    CheckRep,
    BackupRep,
    CleanRep,
    UserXattrsRep,
    HistoryRep,
    WhoAmIRep,
    AccountsRep,
    CertificateRep,
    TicketRep,
    IntroduceRep,
    InviteRep,
    MembersRep,
    RevokeRep,
    RecordsRep,
    DeleteCopyRep,
    ListCopiesRep,
    CopyFileRep,
    BumpVersionRep,
    QuarantineRep,
    GossipRep,
    VerifyRep,
    HashRep,
    HealthRep,
    DoCreateRep,
    DoDeleteRep,
    DoReadRep,
    GlobRep,
    StoresRep,
    FindRep,
    AllowRep,
    RegisterRep,
    HeartBeatRep,
    AddCopyRep,
    DrainRep,
    SetMaintenanceRep,
    TransactRep,
    ReadRangeRep,
    LockIdRep,
    UnlockIdRep,
    HoldersRep,
    HistoryStatusRep,
    SnapshotsRep,
    VersionsRep,
    RestoreRep,
    TrashRep,
    PurgeRep,
    UsageRep,
    QuotasRep,
);
