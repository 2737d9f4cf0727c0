//! Repeats the requests that a killed daemon left in the journal
//! (`docs/internals/design/delegated-directories.md`).
//!
//! They are sent in that daemon's session with their operation IDs, one at a time and before a new
//! session replaces it. The server therefore executes each at most once, as for a live client.

use super::journal::{Journal, Record, Slot};
use super::queue::cancellation;
use crate::cache::Cache;
use crate::config::Config;
use crate::session::{MountId, ResumedSession, resume};
use crate::transport::Channels;
use dfs_core::change_queue::Change;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::call::{content_of_commit, refusal_of_change, session_of_change};
use dfs_proto::v1::{CommitRep, one_answer, one_call};
use dfs_proto::{convert, status};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longer than a grace period followed by the lapse of a dead client.
const TIMEOUT: Duration = Duration::from_secs(45);
/// Delay before a request is sent again.
const RETRY: Duration = Duration::from_millis(50);

/// A commit of the earlier daemon that the server has executed.
pub(crate) struct OwnCommit {
    pub(crate) version: u64,
    /// The whole content, if the request has it.
    pub(crate) content: Option<Vec<u8>>,
}

/// The last such commit of each inode.
pub(crate) type OwnCommits = HashMap<Ino, OwnCommit>;

/// Completes the earlier daemon's requests. Its deferred creates and fences stay in the journal.
///
/// Errors: those of establishing a session, and `Unavailable` after a timeout. The records stay.
pub(crate) async fn replay(config: &Config, cache: &Cache) -> Result<OwnCommits> {
    let journal = Journal::default();
    let (requests, creates): (Vec<_>, Vec<_>) =
        journal.open(cache)?.into_iter().partition(|(_, record)| record.number != 0);
    let first = requests.first().filter(|_| !planted(Fault::JournalNotReplayed));
    let Some((_, first)) = first else { return Ok(OwnCommits::new()) };
    let verifier = first.verifier[..].try_into().unwrap_or_default();
    let mount = MountId { uuid: cache.uuid(), verifier };
    let text = "the server does not complete the changes of the previous mount";
    let refusals = timeout(TIMEOUT, send_all(config, &mount, &requests)).await;
    let (refusals, commits) = refusals.map_err(|_| FsError::new(Code::Unavailable, text))??;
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
    Ok(commits)
}

/// Updates the record of a deferred create whose request was repeated.
fn settle_create(journal: &Journal, slot: Slot, mut create: Record, refusal: Option<&FsError>) {
    let mut slot = Some(slot);
    match refusal {
        None => journal.clear(slot),
        // A restarted server of an earlier release accepts it only from the new session.
        Some(error) if error.code == Code::Fenced => {}
        Some(error) => {
            create.refusal = error.to_string();
            if !journal.write(&mut slot, create) {
                journal.clear(slot);
            }
        }
    }
}

/// Returns the refusal of each request, if any.
async fn send_all(
    config: &Config,
    mount: &MountId,
    requests: &[(Slot, Record)],
) -> Result<(Vec<Option<FsError>>, OwnCommits)> {
    let channels = Channels::new(&config.server)?;
    let file_system = requests.first().map_or(0, |(_, record)| record.file_system);
    let session = resume(config, mount, file_system).await?;
    let commits = OwnCommits::new();
    let mut sender = Sender { config, mount, file_system, channels, session, commits };
    let (mut refused, mut refusals) = (Vec::<(Change, FsError)>::new(), Vec::new());
    for (_, record) in requests {
        let change = record.change();
        let cause = refused.iter().find(|(other, error)| change.is_cancelled_by(other, error.code));
        let refusal = match (cause, record.request()) {
            (Some((_, cause)), _) => Some(cancellation(cause)),
            (None, Some(request)) => sender.send(request.clone()).await?,
            (None, None) => Some(FsError::new(Code::NotSupported, "unknown type of request")),
        };
        if let Some(error) = refusal.as_ref().filter(|_| !record.is_probe()) {
            tracing::warn!(?change, %error, "a change of the previous daemon cannot be repeated");
            refused.push((change, error.clone()));
        }
        refusals.push(refusal);
    }
    tracing::info!(
        count = requests.len() - refused.len(),
        "completed changes of the previous daemon"
    );
    Ok((refusals, sender.commits))
}

/// Sends requests in the earlier daemon's session.
struct Sender<'a> {
    config: &'a Config,
    mount: &'a MountId,
    file_system: u64,
    channels: Channels,
    /// `None` if that session has ended.
    session: Option<ResumedSession>,
    commits: OwnCommits,
}

impl Sender<'_> {
    /// Sends a request until there is a final reply. Returns its refusal, if any.
    async fn send(&mut self, mut request: one_call::Request) -> Result<Option<FsError>> {
        loop {
            let session = self.session.filter(|own| Some(own.sid) == session_of_change(&request));
            let Some(session) = session else {
                let text = "its session has ended";
                return Ok(Some(FsError::new(Code::SessionExpired, text)));
            };
            if let one_call::Request::Commit(commit) = &mut request {
                // An old value would look like a step of the server's clock.
                commit.sent_at = commit.sent_at.map(|_| convert::time_to(session.server_time));
            }
            let refusal = self.attempt(request.clone()).await;
            match refusal.as_ref().map(|error| error.code) {
                Some(Code::Grace(_) | Code::Retry(_) | Code::Unavailable | Code::StaleLeader) => {}
                _ => return Ok(refusal),
            }
            sleep(RETRY).await;
            self.session = resume(self.config, self.mount, self.file_system).await?;
        }
    }

    async fn attempt(&mut self, request: one_call::Request) -> Option<FsError> {
        let unsupported = FsError::new(Code::NotSupported, "the server has no call stream");
        let Some(stream) = self.channels.stream() else { return Some(unsupported) };
        let content = content_of_commit(&request);
        match stream.call(request).await {
            Ok(Some(one_answer::Reply::Commit(CommitRep {
                attr: Some(attr), fail: None, ..
            }))) => {
                self.commits
                    .insert(Ino(attr.ino), OwnCommit { version: attr.content_ver, content });
                None
            }
            Ok(Some(reply)) => refusal_of_change(&reply),
            Ok(None) => Some(unsupported),
            Err(failure) => Some(status::to_error(&failure)),
        }
    }
}
