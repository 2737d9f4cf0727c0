//! Repeats the requests that a killed daemon left in the journal
//! (`docs/internals/design/delegated-directories.md`).
//!
//! They are sent in that daemon's session with their operation IDs, one at a time and before a new
//! session replaces it. The server therefore executes each at most once, as for a live client. A
//! successor that continues the session also records their outcomes for the kernel's requests.

use super::Pending;
use super::holders::stopped;
use super::journal::{HoldEntry, Journal, Record, Slot};
use super::queue::cancellation;
use crate::cache::Cache;
use crate::config::Config;
use crate::handover::Outcome;
use crate::session::{MountId, ResumedSession, Session, resume};
use crate::transport::Channels;
use dfs_core::change_queue::Change;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::call::{content_of_commit, refusal_of_change, session_of_change};
use dfs_proto::v1::{CommitRep, lost, one_answer, one_call};
use dfs_proto::{convert, status};
use std::any::Any;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longer than a grace period followed by the lapse of a dead client.
const TIMEOUT: Duration = Duration::from_secs(45);
/// Delay before a request is sent again.
const RETRY: Duration = Duration::from_millis(50);

/// A commit of the earlier daemon that the server has executed.
pub(crate) struct OwnCommit {
    pub(crate) version: u64,
    /// The grant under which it was made, or 0.
    pub(crate) grant: u64,
    /// The whole content, if the request has it.
    pub(crate) content: Option<Vec<u8>>,
}

/// The last such commit of each inode.
pub(crate) type OwnCommits = HashMap<Ino, OwnCommit>;

/// Completes the earlier daemon's requests. Its deferred creates and fences stay in the journal.
///
/// Errors: those of establishing a session, and `Unavailable` after a timeout. The records stay.
pub(crate) async fn replay(config: &Config, cache: &Cache) -> Result<OwnCommits> {
    let text = "the server does not complete the changes of the previous mount";
    let replayed = timeout(TIMEOUT, run(config, cache, None)).await;
    Ok(replayed.map_err(|_| FsError::new(Code::Unavailable, text))??.commits)
}

/// The running client that continues the earlier daemon's session.
#[derive(Clone, Copy)]
pub(crate) struct Successor<'a> {
    pub(crate) session: &'a Session,
    pub(crate) pending: &'a Pending,
}

/// The result of a replay.
#[derive(Default)]
pub(crate) struct Replayed {
    pub(crate) commits: OwnCommits,
    /// The acknowledged changes that the server has refused.
    pub(crate) undone: Vec<(Change, FsError)>,
}

/// As [`replay`], without a timeout.
pub(crate) async fn run(
    config: &Config,
    cache: &Cache,
    successor: Option<Successor<'_>>,
) -> Result<Replayed> {
    let journal = Journal::default();
    let (holds, changes): (Vec<_>, Vec<_>) =
        journal.open(cache)?.into_iter().partition(|(_, record)| record.hold.is_some());
    let has_work = changes.iter().any(|(_, record)| record.is_under_lock);
    let stopped_users = match successor {
        None if !holds.is_empty() && (has_work || !cache.unsaved()?.is_empty()) => {
            Box::pin(settle_holds(config, cache, &journal, holds)).await?
        }
        _ => BTreeSet::new(),
    };
    let (mut requests, creates): (Vec<_>, Vec<_>) =
        changes.into_iter().partition(|(_, record)| record.number != 0);
    match successor {
        Some(Successor { session, .. }) => creates.iter().for_each(|(_, record)| {
            let outcome = record.create().map(|commit| Outcome::Done(Ino(commit.ino)));
            session.table.set_outcome(record.kernel_request, outcome);
        }),
        // Their callers got an error when the mount ended.
        None => requests.retain(|(_, record)| !record.is_awaited),
    }
    let first = requests.first().filter(|_| !planted(Fault::JournalNotReplayed));
    let Some((_, first)) = first else { return Ok(Replayed::default()) };
    let mut sender = Sender {
        config,
        successor,
        stopped_users,
        mount: mount_of(cache, first),
        file_system: first.file_system,
        channels: Channels::new(&config.server)?,
        session: None,
        replayed: Replayed::default(),
    };
    let refusals = sender.send_all(&requests).await?;
    for (change, refusal) in requests.iter().map(|(_, record)| record.change()).zip(&refusals) {
        if refusal.as_ref().is_some_and(|error| change.loses_lock(error.code))
            && !journal.write(&mut None, Record::of_fence(change.uid))
        {
            return Err(FsError::new(Code::NoSpace, "cannot write to the operation journal"));
        }
    }
    for (slot, create) in creates {
        let ino = |record: &Record| record.create().map(|commit| commit.ino);
        let carries = |request: &Record| ino(request).is_some() && ino(request) == ino(&create);
        if let Some(at) = requests.iter().position(|(_, request)| carries(request)) {
            settle_create(&journal, slot, create, refusals[at].as_ref());
        }
    }
    // The last one first: after another crash, a refusal must still precede what it cancels.
    requests.into_iter().rev().for_each(|(slot, _)| journal.clear(Some(slot)));
    Ok(sender.replayed)
}

fn mount_of(cache: &Cache, record: &Record) -> MountId {
    MountId { uuid: cache.uuid(), verifier: record.verifier[..].try_into().unwrap_or_default() }
}

/// Marks the earlier mount's holds whose locks another client may have had since. Returns the users
/// who have lost one.
async fn settle_holds(
    config: &Config,
    cache: &Cache,
    journal: &Journal,
    holds: Vec<(Slot, Record)>,
) -> Result<BTreeSet<u32>> {
    // The session of a copied cache may belong to a running daemon.
    let undecided = holds.iter().filter(|(_, record)| journal.is_own(record));
    let undecided = undecided.filter_map(|(_, it)| Some((it, it.hold.as_ref()?)));
    let oldest = undecided.filter(|(_, hold)| !hold.is_lost).min_by_key(|(_, it)| it.last_lapse);
    let mut attached = None;
    if let Some((record, hold)) = oldest
        && let Some(session) = resume(config, &mount_of(cache, record), record.file_system).await?
    {
        attached = Some(session.losses(config, hold.last_lapse).await?);
    }
    let is_kept = |hold: &HoldEntry| {
        attached.as_ref().is_some_and(|it| {
            let mut lost = it.lost.iter().filter(|lost| lost.ino == hold.ino);
            // A restarted server knows no lock that was not reclaimed.
            it.leader_epoch == hold.leader_epoch
                && !lost.any(|lost| matches!(lost.what, Some(lost::What::Locks(_))))
        })
    };
    let mut users = BTreeSet::new();
    for (slot, record) in holds {
        let Some(hold) = record.hold.filter(|hold| hold.is_lost || !is_kept(hold)) else {
            continue;
        };
        users.insert(hold.user);
        if !journal.write(&mut Some(slot), Record::of_hold(HoldEntry { is_lost: true, ..hold })) {
            return Err(FsError::new(Code::NoSpace, "cannot write to the operation journal"));
        }
    }
    Ok(users)
}

/// Updates the record of a deferred create whose request was repeated.
fn settle_create(journal: &Journal, slot: Slot, mut create: Record, refusal: Option<&FsError>) {
    let mut slot = Some(slot);
    match refusal {
        None => journal.clear(slot),
        // A restarted server of an earlier release accepts it only from the new session.
        Some(error) if error.code == Code::Fenced => {}
        Some(error) => {
            (create.refusal, create.is_name_taken) =
                (error.to_string(), error.code == Code::Exists);
            if !journal.write(&mut slot, create) {
                journal.clear(slot);
            }
        }
    }
}

/// Sends requests in the earlier daemon's session.
struct Sender<'a> {
    config: &'a Config,
    successor: Option<Successor<'a>>,
    /// The users who have lost a lock with an earlier mount.
    stopped_users: BTreeSet<u32>,
    mount: MountId,
    file_system: u64,
    channels: Channels,
    /// `None` if that session has ended.
    session: Option<ResumedSession>,
    replayed: Replayed,
}

impl Sender<'_> {
    /// Returns the refusal of each request, if any.
    async fn send_all(&mut self, requests: &[(Slot, Record)]) -> Result<Vec<Option<FsError>>> {
        self.renew().await?;
        let mut refusals = Vec::new();
        for (_, record) in requests {
            let (change, mut undone) = (record.change(), self.replayed.undone.iter());
            let cause = undone.find(|(other, error)| change.is_cancelled_by(other, error.code));
            let reply = match (cause, record.request()) {
                (Some((_, cause)), _) => Err(cancellation(cause)),
                _ if self.is_stopped(record) => Err(stopped("a file of the previous daemon")),
                (None, Some(request)) => self.send(request.clone()).await?,
                (None, None) => Err(FsError::new(Code::NotSupported, "unknown type of request")),
            };
            if let Some(Successor { session, .. }) = self.successor {
                let outcome = Outcome::of(reply.as_ref().map(with_inode));
                session.table.set_outcome(record.kernel_request, outcome);
            }
            let refusal = reply.err();
            if let Some(error) =
                refusal.as_ref().filter(|_| !record.is_probe() && !record.is_awaited)
            {
                tracing::warn!(?change, %error, "a change of the previous daemon cannot be repeated");
                let concerned = Vec::from_iter(change.dir.into_iter().chain(change.inode));
                self.successor.inspect(|it| it.pending.refuse(&concerned, error));
                self.replayed.undone.push((change, error.clone()));
            }
            refusals.push(refusal);
        }
        let count = requests.len() - self.replayed.undone.len();
        tracing::info!(count, "completed changes of the previous daemon");
        Ok(refusals)
    }

    /// Whether a request may rely on a lost lock. A probe changes nothing.
    fn is_stopped(&self, record: &Record) -> bool {
        let uid = record.change().uid;
        let has_lost = self.stopped_users.contains(&uid)
            || self.successor.is_some_and(|it| it.pending.holders.has_stopped(uid));
        has_lost && record.is_under_lock && !record.is_probe()
    }

    async fn renew(&mut self) -> Result<()> {
        self.session = match self.successor {
            Some(Successor { session, .. }) => Some(session.when_live().await?),
            None => resume(self.config, &self.mount, self.file_system).await?,
        };
        Ok(())
    }

    /// Sends a request until there is a final reply. The inner error is its refusal.
    async fn send(&mut self, mut request: one_call::Request) -> Result<Result<one_answer::Reply>> {
        loop {
            let session = self.session.filter(|own| Some(own.sid) == session_of_change(&request));
            let Some(session) = session else {
                return Ok(Err(FsError::new(Code::SessionExpired, "its session has ended")));
            };
            if let one_call::Request::Commit(commit) = &mut request {
                // An old value would look like a step of the server's clock.
                commit.sent_at = commit.sent_at.map(|_| convert::time_to(session.server_time));
            }
            let reply = timeout(TIMEOUT, self.attempt(request.clone())).await;
            let reply = reply.unwrap_or_else(|_| Err(Code::Unavailable.into()));
            match reply.as_ref().map_err(|error| error.code) {
                Err(Code::Grace(_) | Code::Retry(_) | Code::Unavailable | Code::StaleLeader) => {}
                _ => return Ok(reply),
            }
            sleep(RETRY).await;
            self.renew().await?;
        }
    }

    async fn attempt(&mut self, request: one_call::Request) -> Result<one_answer::Reply> {
        let unsupported = || FsError::new(Code::NotSupported, "the server has no call stream");
        let stream = self.channels.stream().ok_or_else(unsupported)?;
        let content = content_of_commit(&request);
        let grant = if let one_call::Request::Commit(commit) = &request { commit.grant } else { 0 };
        let reply = stream.call(request).await.map_err(|failure| status::to_error(&failure))?;
        let reply = reply.ok_or_else(unsupported)?;
        if let one_answer::Reply::Commit(CommitRep { attr: Some(attr), fail: None, .. }) = &reply {
            let own = OwnCommit { version: attr.content_ver, grant, content };
            self.replayed.commits.insert(Ino(attr.ino), own);
        }
        refusal_of_change(&reply).map_or(Ok(reply), Err)
    }
}

/// The content of a reply, if it names a new inode.
fn with_inode(reply: &one_answer::Reply) -> &dyn Any {
    use one_answer::Reply::{Create, Link, Mkdir, Mknod, Symlink};
    match reply {
        Create(reply) => reply,
        Mkdir(reply) | Mknod(reply) | Symlink(reply) | Link(reply) => reply,
        other => other,
    }
}
