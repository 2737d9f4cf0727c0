//! The `Coherence` service: leases, content, commits, record locks.

use super::{Answer, Services, attr_of, mark, mark_of};
use crate::nameserver::data::content::{ContentRequest, Found};
use crate::nameserver::data::packed::Packer;
use crate::nameserver::data::write::{FileChange, MountCommit, TokenCommit};
use crate::nameserver::locks::leases::{self, guard};
use crate::nameserver::locks::record::{self, held_to};
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::mutation::Applied;
use crate::nameserver::{Caller, op, second_copy};
use dfs_core::attr::{NewMode, SetTime};
use dfs_core::extent::{Extent, ObjectName};
use dfs_core::grant::Mode;
use dfs_core::lock::{Owner, RecordLock, range_of};
use dfs_core::name::Name;
use dfs_core::stores::{Right, to_create, to_create_any};
use dfs_core::{Code, Fence, FsError, Result, SessionId, limits, range};
use dfs_proto::call::Reply as _;
use dfs_proto::convert::{
    attr_to, extent_to, extents_from, inline_crc, ino_from, lock_kind_from, range_from,
    set_attr_from, time_from,
};
use dfs_proto::v1::coherence_server::Coherence;
use dfs_proto::v1::*;
use std::time::Duration;
use tonic::Request;

fn content_rep(found: Found) -> ContentRep {
    let ver = found.attr.content_ver;
    let manifest = found.content.map(|content| Manifest {
        ver,
        size: content.attr.size,
        unit: content.unit,
        extents: content.extents.iter().map(extent_to).collect(),
        more: content.more,
    });
    ContentRep {
        fail: None,
        mark: Some(mark(found.promised)),
        attr: Some(attr_to(&found.attr)),
        manifest,
        data: found.data.map(Into::into),
    }
}

fn commit_rep(applied: &Applied, roomy: bool) -> CommitRep {
    let (mark, outcome) = (Some(mark_of(applied)), &applied.outcome);
    let (attr, dir) = (attr_of(&outcome.object), attr_of(&outcome.dir));
    CommitRep { fail: None, mark, attr, dir, roomy, ..CommitRep::default() }
}

/// The range of a request; all bytes if it is unset.
fn nonempty_range(range: Option<Range>) -> Result<range::Range> {
    let range = Some(range_from(range)).filter(|range| !range.is_empty());
    range.ok_or_else(|| FsError::new(Code::Invalid, "the range is empty"))
}

/// Builds a record lock with no PID that may be shared across clients.
fn record_lock(
    session: SessionId,
    owner: u64,
    kind: LockKind,
    exclusive: bool,
    span: (u64, u64),
) -> Result<RecordLock> {
    let (owner, kind) = (Owner { session, owner }, lock_kind_from(kind));
    let range = range_of(span.0, span.1)?;
    Ok(RecordLock { owner, kind, pid: 0, exclusive, one_client: false, range })
}

impl Services {
    /// Builds a content reply and counts its bytes as traffic.
    fn content_for(&self, session: SessionId, found: Found) -> ContentRep {
        let data = found.data.as_ref().map_or(0, |data| data.len() as u64);
        let extents = found.content.iter().flat_map(|content| &content.extents);
        let bytes = data + extents.map(Extent::inline_len).sum::<u64>();
        self.server.traffic.session(session).read(bytes);
        content_rep(found)
    }

    async fn take(&self, req: AcquireReq) -> Result<AcquireRep> {
        let caller = self.caller(&req);
        let wait = match req.wait_ms {
            0 => limits::LEASE_WAIT_MAX,
            ms => Duration::from_millis(ms.into()),
        };
        let (ino, bytes) = (ino_from(req.ino), nonempty_range(req.token)?);
        let (kind, range) = match (req.token, req.write) {
            (None, true) => (LeaseRequest::cached_write(ino, req.append), bytes),
            (None, false) => (LeaseRequest::read(ino), bytes),
            (Some(_), false) => (LeaseRequest::for_token(ino, Mode::Read, bytes), bytes),
            // A writer needs only the size.
            (Some(_), true) => {
                let token = LeaseRequest::for_token(ino, Mode::Write, bytes);
                (LeaseRequest { append: req.append, ..token }, range::Range::new(0, 0))
            }
        };
        let request = LeaseRequest { nonblock: req.nonblock, wait, opened: req.opened, ..kind };
        let wanted = ContentRequest {
            have_ver: req.have_ver,
            data_max: req.data_max_bytes.min(limits::REPLY_DATA_MAX).into(),
            range,
            opened: true,
        };
        let (grant, found) =
            self.server.files.acquire_with_content(&caller, request, wanted).await?;
        Ok(AcquireRep {
            fail: None,
            grant: Some(self.server.leases.for_writer(&grant)),
            content: Some(self.content_for(caller.sid, found)),
        })
    }

    async fn save(&self, req: CommitReq) -> Result<CommitRep> {
        let caller = self.caller(&req);
        let grant = guard(req.ino, req.grant, req.fence);
        let extents = extents_from(req.extents)?;
        if req.pack_crc.is_some_and(|crc| inline_crc(&extents) != crc) {
            // A refusal would be final for a new file.
            return Err(FsError::new(
                Code::Retry(limits::GRACE_RETRY),
                "the data was corrupted in transit",
            ));
        }
        let max = req.pack_crc.map_or(limits::COMMIT_INLINE_MAX, |_| limits::PACKED_MAX);
        self.server.traffic.session(caller.sid).written(inline_bytes(&extents, max)?);
        let mut set = set_attr_from(req.set)?;
        if let (Some(SetTime::To(written)), Some(sent)) = (&mut set.mtime, req.sent_at) {
            *written =
                op::after_clock_step(*written, time_from(Some(sent))?, self.server.clock.wall());
        }
        let commit = op::Commit {
            ino: grant.ino,
            base_ver: req.base_ver,
            min_size: req.min_size,
            size: req.size,
            extents,
            set,
            attrs_only: req.attrs_only,
            later: req.later,
            trusted: false,
        };
        // A deferred create alone is not an fsync.
        let is_fsync = !req.later && (!req.attrs_only || req.create.is_none());
        let wanted_dir = Some(req.wanted_dir).filter(|dir| *dir != 0 && req.create.is_none());
        let change = match req.create {
            None => FileChange::Update(commit),
            Some(file) => {
                let left_over = file.left_over;
                let make = op::MakeFile {
                    who: self.caller_of(&file.who.unwrap_or_default()).who,
                    dir: ino_from(file.dir),
                    name: Name::new(&file.name)?,
                    mode: NewMode { mode: file.mode, umask: file.umask },
                    at: time_from(file.at)?,
                    changed_at: file.changed_at.map(|at| time_from(Some(at))).transpose()?,
                    commit,
                };
                FileChange::Create { make: Box::new(make), left_over }
            }
        };
        let commit = MountCommit { grant, change, upload: req.upload_ver, release: req.release };
        let (applied, roomy) = self.apply_commit(&caller, commit, req.pack_crc.is_some()).await?;
        if !req.is_partial {
            self.server.leases.saved(caller.sid, grant);
        }
        let needs_flush = is_fsync && !Box::pin(self.await_copy(req.may_need_flush)).await?;
        let reply = CommitRep { needs_flush, ..commit_rep(&applied, roomy) };
        Ok(self.with_directory(reply, &caller, wanted_dir))
    }

    async fn apply_commit(
        &self,
        caller: &Caller,
        commit: MountCommit,
        is_packed: bool,
    ) -> Result<(Applied, bool)> {
        if !is_packed {
            return self.server.writer.commit(caller, commit).await;
        }
        let (writer, uploads) = (self.server.writer.clone(), self.server.uploads.clone());
        let packer = Packer { writer, uploads, objects: self.server.objects.clone() };
        packer.commit(caller.clone(), commit).await
    }

    /// Returns whether the commits so far are on a second disk.
    async fn await_copy(&self, may_need_flush: bool) -> Result<bool> {
        match may_need_flush {
            true => Ok(second_copy::for_commit(&self.server).await),
            false => second_copy::until_done(&self.server).await.map(|()| true),
        }
    }

    /// Adds the attributes of `CommitReq.wanted_dir` to a reply, if they can be promised.
    fn with_directory(&self, reply: CommitRep, caller: &Caller, dir: Option<u64>) -> CommitRep {
        match dir.and_then(|dir| self.server.reader.promised_directory(caller, ino_from(dir))) {
            Some((attr, promised)) => {
                CommitRep { dir: Some(attr_to(&attr)), dir_mark: Some(mark(promised)), ..reply }
            }
            None => reply,
        }
    }

    async fn begin_upload(&self, req: NewUploadReq) -> Result<NewUploadRep> {
        let (caller, uploads) = (self.caller(&req), &self.server.uploads);
        let guard = guard(req.ino, req.grant, req.fence);
        let ver = match req.used_spare {
            0 => uploads.begin(&caller, guard, req.size_hint_bytes, req.was_refused).await?,
            ver => uploads.use_spare(&caller, guard, ver)?,
        };
        let spare = if req.wants_spare { uploads.new_spare(&caller).await } else { None };
        let capability = |names: Option<String>| {
            let names = names.filter(|_| self.server.objects.is_shared());
            names.map(|names| self.capability(Right::Create, names)).unwrap_or_default()
        };
        // The client has chosen the number of a used spare, and need not have that upload.
        let named = (req.used_spare == 0).then_some(ObjectName { ino: guard.ino, born: ver, n: 0 });
        Ok(NewUploadRep {
            fail: None,
            ver,
            capability: capability(named.map(to_create)),
            spare: spare.unwrap_or(0),
            spare_capability: capability(spare.map(to_create_any)),
        })
    }

    async fn write_range(&self, mut req: WriteRangeReq) -> Result<CommitRep> {
        let (caller, data) = (self.caller(&req), std::mem::take(&mut req.data));
        if crc32c::crc32c(&data) != req.crc {
            fail!(BadChecksum, "the data was corrupted in transit");
        }
        self.server.traffic.session(caller.sid).written(data.len() as u64);
        let data = (data, req.tell);
        let applied = self.paths.write_range(caller, ino_from(req.ino), req.off, data).await;
        let applied = applied.map_err(|error| self.retry_if_outage(error))?;
        Ok(commit_rep(&applied, self.server.mutator.has_ample_space()))
    }

    async fn save_ranges(&self, req: CommitRangesReq) -> Result<CommitRep> {
        let (caller, ino) = (self.caller(&req), ino_from(req.ino));
        let extents = extents_from(req.extents)?;
        require!(inline_crc(&extents) == req.crc, BadChecksum, "the data was corrupted in transit");
        if req.tokens.len() > limits::TOKENS_MAX {
            fail!(Invalid, "the commit names too many tokens");
        }
        let inline = inline_bytes(&extents, limits::COMMIT_INLINE_MAX)?;
        self.server.traffic.session(caller.sid).written(inline);
        let written_at = req.written_at.map(|at| time_from(Some(at))).transpose()?;
        let commit = TokenCommit {
            tokens: req.tokens.iter().map(|&token| guard(req.ino, token, token)).collect(),
            write: op::WriteExtents { ino, extents, written_at, durable: req.durable },
            upload: req.upload_ver,
            invalidate_caller: req.invalidate_caller,
        };
        let applied = self.server.writer.commit_ranges(caller, commit).await?;
        // The commit has happened, so a failed read must not fail the call.
        let row = self.server.store.inode_before_commit(ino).ok().flatten();
        let content_ver = row.map_or(0, |row| row.attr.content_ver);
        if req.durable {
            Box::pin(second_copy::until_done(&self.server)).await?;
        }
        Ok(CommitRep { content_ver, ..commit_rep(&applied, self.server.mutator.has_ample_space()) })
    }

    async fn copy(&self, req: CloneReq) -> Result<CommitRep> {
        let clone = op::CloneRange {
            src: ino_from(req.src),
            src_off: req.src_off,
            len: req.len,
            dst: ino_from(req.dst),
            dst_off: req.dst_off,
            opened: true,
        };
        let guard = guard(req.dst, req.grant, req.fence);
        let applied = self.server.writer.clone_range(self.caller(&req), guard, clone).await?;
        Ok(commit_rep(&applied, self.server.mutator.has_ample_space()))
    }

    async fn lock_file(&self, req: LockReq) -> Result<LockRep> {
        let caller = self.caller(&req);
        let span = (req.start, req.end);
        let lock = record_lock(caller.sid, req.owner, req.kind(), req.exclusive, span)?;
        let lock = RecordLock { pid: req.pid, one_client: req.one_client, ..lock };
        let ino = ino_from(req.ino);
        let request = record::RecordLockRequest { ino, lock, wait: req.wait };
        self.server.record_locks.lock_range(&caller, request).await?;
        let (attr, promised) = self.server.reader.attributes(&caller, ino).await?;
        let right = req.wants_right.then(|| self.server.record_locks.grant_right(&caller, ino));
        let right = right.flatten().unwrap_or(0);
        Ok(LockRep { fail: None, attr: Some(attr_to(&attr)), mark: Some(mark(promised)), right })
    }
}

/// The inline bytes of a commit. Fails with `Invalid` if they exceed `max`.
fn inline_bytes(extents: &[Extent], max: u64) -> Result<u64> {
    let inline = extents.iter().map(Extent::inline_len).sum();
    require!(inline <= max, Invalid, "{inline} inline bytes are more than {max}");
    Ok(inline)
}

#[tonic::async_trait]
impl Coherence for Services {
    async fn get_content(&self, req: Request<GetContentReq>) -> Answer<ContentRep> {
        self.serve("getcontent", req, |req| async move {
            let wanted = ContentRequest {
                have_ver: req.have_ver,
                data_max: req.data_max_bytes.min(limits::REPLY_DATA_MAX).into(),
                range: range_from(req.range),
                opened: req.opened,
            };
            let (caller, ino) = (self.caller(&req), ino_from(req.ino));
            let found = match req.under_token {
                true => self.server.files.content_under_token(&caller, ino, wanted.range)?,
                false => self.server.files.content(&caller, ino, wanted).await?,
            };
            Ok(self.content_for(caller.sid, found))
        })
        .await
    }

    async fn get_contents(&self, req: Request<GetContentsReq>) -> Answer<ContentsRep> {
        self.serve("getcontents", req, |req| async move {
            let inos = req.inos.iter().map(|ino| ino_from(*ino)).collect();
            let caller = self.caller(&req);
            let found = self.server.files.contents(&caller, inos, !req.check_read).await?;
            let rep = |found: Result<Found>| match found {
                Ok(found) => self.content_for(caller.sid, found),
                Err(error) => ContentRep::refuse(&error),
            };
            Ok(ContentsRep { fail: None, contents: found.into_iter().map(rep).collect() })
        })
        .await
    }

    async fn acquire(&self, req: Request<AcquireReq>) -> Answer<AcquireRep> {
        self.serve("acquire", req, |req| self.take(req)).await
    }

    async fn release(&self, req: Request<ReleaseReq>) -> Answer<ReleaseRep> {
        self.serve("release", req, |req| async move {
            let (caller, grant) = (self.caller(&req), guard(req.ino, req.grant, req.fence));
            let more = req.more.iter().map(|lease| guard(lease.ino, lease.grant, lease.fence));
            self.server.leases.release_all(&caller, more)?;
            match req.part {
                None => self.server.leases.release(&caller, grant)?,
                part => self.server.leases.release_part(&caller, grant, nonempty_range(part)?)?,
            }
            Ok(ReleaseRep::default())
        })
        .await
    }

    async fn rescue(&self, req: Request<RescueReq>) -> Answer<AcquireRep> {
        self.serve("rescue", req, |req| async move {
            let (caller, ino) = (self.caller(&req), ino_from(req.ino));
            let fence = Fence(req.fence);
            self.server.history.returning.check_rescue(ino, req.base_ver, fence)?;
            let grant = self.server.leases.rescue(&caller, ino, req.base_ver, fence).await?;
            let (attr, promised) = self.server.reader.attributes(&caller, ino).await?;
            let found = Found { attr, content: None, data: None, promised };
            Ok(AcquireRep {
                fail: None,
                grant: Some(leases::grant_to(&grant, self.server.clock.now())),
                content: Some(content_rep(found)),
            })
        })
        .await
    }

    async fn new_upload(&self, req: Request<NewUploadReq>) -> Answer<NewUploadRep> {
        self.serve("newupload", req, |req| Box::pin(self.begin_upload(req))).await
    }

    async fn reserve(&self, req: Request<ReserveReq>) -> Answer<ReserveRep> {
        self.serve("reserve", req, |req| async move {
            let drawn = self.server.mutator.reserve(&self.caller(&req), req.count).await?;
            Ok(ReserveRep {
                fail: None,
                count: drawn.count,
                first_ino: drawn.ino.0,
                first_grant: drawn.fence.0,
            })
        })
        .await
    }

    async fn commit(&self, req: Request<CommitReq>) -> Answer<CommitRep> {
        self.serve("commit", req, |req| Box::pin(self.save(req))).await
    }

    async fn read_range(&self, req: Request<ReadRangeReq>) -> Answer<ReadRangeRep> {
        self.serve("readrange", req, |req| async move {
            let (caller, range) =
                (self.caller(&req), range::Range::of_len(req.off, req.len.into()));
            let data = self.paths.read_range(&caller, ino_from(req.ino), range).await?;
            self.server.traffic.session(caller.sid).read(data.len() as u64);
            let crc = crc32c::crc32c(&data);
            Ok(ReadRangeRep { fail: None, data: data.into(), crc })
        })
        .await
    }

    async fn write_range(&self, req: Request<WriteRangeReq>) -> Answer<CommitRep> {
        self.serve("writerange", req, |req| Box::pin(Services::write_range(self, req))).await
    }

    async fn commit_ranges(&self, req: Request<CommitRangesReq>) -> Answer<CommitRep> {
        self.serve("commitranges", req, |req| Box::pin(self.save_ranges(req))).await
    }

    async fn clone(&self, req: Request<CloneReq>) -> Answer<CommitRep> {
        self.serve("clone", req, |req| self.copy(req)).await
    }

    async fn lock(&self, req: Request<LockReq>) -> Answer<LockRep> {
        self.serve("lock", req, |req| self.lock_file(req)).await
    }

    async fn unlock(&self, req: Request<UnlockReq>) -> Answer<UnlockRep> {
        self.serve("unlock", req, |req| async move {
            let (caller, ino) = (self.caller(&req), ino_from(req.ino));
            if let Some(right) = &req.right {
                self.server.record_locks.return_right(&caller, ino, right)?;
                return Ok(UnlockRep::default());
            }
            let span = (req.start, req.end);
            let lock = record_lock(caller.sid, req.owner, req.kind(), false, span)?;
            let owner = (lock.owner, lock.kind);
            self.server.record_locks.unlock_range(&caller, ino, owner, lock.range).await?;
            Ok(UnlockRep::default())
        })
        .await
    }

    async fn test_lock(&self, req: Request<TestLockReq>) -> Answer<TestLockRep> {
        self.serve("testlock", req, |req| async move {
            let (caller, ino) = (self.caller(&req), ino_from(req.ino));
            let span = (req.start, req.end);
            let lock = record_lock(caller.sid, req.owner, req.kind(), req.exclusive, span)?;
            let lock = RecordLock { one_client: req.one_client, ..lock };
            let held = self.server.record_locks.find_conflict(&caller, ino, &lock).await?;
            Ok(TestLockRep { fail: None, held: held.as_ref().map(held_to) })
        })
        .await
    }
}
