//! Sessions and their control streams (PROTOCOL 2): establish, attach, renew, acknowledge, close.

use super::Sessions;
use crate::nameserver::Caller;
use crate::nameserver::namespace::lost_numbers::Losses;
use crate::nameserver::state::machines::Machines;
use crate::nameserver::state::outbox::Message;
use crate::storage::metadata::Durability;
use dfs_core::callback::{self, Key};
use dfs_core::identity::FileSystemId;
use dfs_core::session::{CloseReason, Effect, Event, LostItem, State as SessionState};
use dfs_core::{
    BootTime, Code, FsError, GrantId, Ino, Result, Seq, SessionId, grant, limits, negotiate,
};
use dfs_proto::convert::{ino_from, time_to};
use dfs_proto::v1::{self, from_client, from_server, lost};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;

/// Whether a client may access the file stores directly. Otherwise this server relays the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoresFor {
    /// All clients may.
    All,
    /// The client may, with capabilities.
    Guarded,
    /// The client may not.
    Nobody,
}

fn millis(d: Duration) -> u32 {
    d.as_millis().min(u128::from(u32::MAX)) as u32
}

pub(super) fn lost_to(item: LostItem) -> v1::Lost {
    match item {
        LostItem::Grant { ino, fence } => {
            v1::Lost { ino: ino.0, what: Some(lost::What::Fence(fence.0)), lapse: 0 }
        }
        LostItem::Locks { ino } => {
            v1::Lost { ino: ino.0, what: Some(lost::What::Locks(true)), lapse: 0 }
        }
    }
}

fn identity(bytes: &[u8], what: &str) -> Result<[u8; 16]> {
    bytes.try_into().map_err(|_| {
        FsError::new(Code::Invalid, format!("{what} has {} bytes instead of 16", bytes.len()))
    })
}

impl Sessions {
    /// Opens or resumes a session. Returns after the opening is journaled.
    pub async fn establish(&self, req: v1::EstablishReq) -> Result<v1::EstablishRep> {
        let protocol = negotiate::protocol(req.min_protocol, req.max_protocol)?;
        negotiate::demand(&req.required, negotiate::FEATURES)?;
        let (uuid, verifier) = (identity(&req.uuid, "uuid")?, identity(&req.verifier, "verifier")?);
        let description: String = req.description.chars().take(limits::DESCRIPTION_MAX).collect();
        tracing::info!(client = %description, protocol, "client requests a session");
        let uuid = self.client_id(uuid, verifier).await;
        let event = Event::Establish { uuid, verifier, description };
        let answer = self.state.lock().session(self.state.clock.now(), event);
        self.state.journal_settled().await?;
        match answer {
            Some(Effect::Established { sid, epoch, term, resumed, reclaim, lost }) => {
                Ok(v1::EstablishRep {
                    fail: None,
                    sid: sid.0,
                    epoch: epoch.0,
                    term_ms: millis(term),
                    leader_epoch: self.state.leader_epoch.into(),
                    root: Ino::ROOT.0,
                    file_system_id: 0,
                    acts_as: None,
                    protocol,
                    features: negotiate::common(&req.features)
                        .into_iter()
                        .map(Into::into)
                        .collect(),
                    limits: Some(advertised_limits()),
                    reclaim,
                    resumed,
                    server_time: Some(time_to(self.state.clock.wall())),
                    lost: lost.into_iter().map(lost_to).collect(),
                    next_op_id: 0,
                })
            }
            Some(Effect::Refused(error)) => Err(error),
            _ => Err(FsError::new(Code::Io, "the session table returned no result")),
        }
    }

    /// Attaches a control stream to a session, and returns its number and queue. The queue starts
    /// with `Attached`, followed by the unacknowledged invalidations and recalls. `squashed`: root
    /// squash applies to this client.
    pub fn attach(
        &self,
        attach: &v1::Attach,
        squashed: bool,
        stores: StoresFor,
    ) -> Result<(u64, Receiver<Message>)> {
        self.attach_with(attach, squashed, stores, Losses::default())
    }

    /// As [`attach`](Sessions::attach), for a returning client.
    pub fn attach_with(
        &self,
        attach: &v1::Attach,
        squashed: bool,
        stores: StoresFor,
        losses: Losses,
    ) -> Result<(u64, Receiver<Message>)> {
        self.attach_as(attach, squashed, None, stores, losses)
    }

    /// As [`attach_with`](Sessions::attach_with), and reports the user that all calls act as.
    #[doc(hidden)]
    pub fn attach_as(
        &self,
        attach: &v1::Attach,
        squashed: bool,
        acts_as: Option<v1::Caller>,
        stores: StoresFor,
        Losses { reused, lost_versions }: Losses,
    ) -> Result<(u64, Receiver<Message>)> {
        let now = self.state.clock.now();
        let (sid, epoch) = (SessionId(attach.sid), Seq(attach.epoch));
        let mut machines = self.state.lock();
        let (mut lost, reclaim) = match machines.session(now, Event::Attach { sid, epoch }) {
            Some(Effect::Attached { lost, reclaim, .. }) => (lost, reclaim),
            Some(Effect::Refused(error)) => return Err(error),
            _ => fail!(Io, "the session table returned no result"),
        };
        // A repeated report would end the locks that programs have taken since.
        let is_known = |ino| machines.lapses.is_lock_loss_known(sid, ino, Seq(attach.last_lapse));
        lost.retain(|item| !matches!(item, LostItem::Locks { ino } if is_known(*ino)));
        if reclaim {
            // A writer can report a close before the watchers have found the new server.
            machines.feed.start_recording();
        }
        if let Some(kept) = &attach.takeover {
            drop_leftovers(&mut machines, now, sid, kept);
        }
        let features = negotiate::common(&attach.features);
        let delegates = features.contains(&negotiate::DELEGATION);
        let (stream, queue) = machines.outboxes.open(sid, features);
        let with_lapse = |lost: v1::Lost| {
            let lapse = machines.lapses.of_lock_loss(sid, dfs_core::Ino(lost.ino));
            v1::Lost { lapse: lapse.unwrap_or_default().0, ..lost }
        };
        let attached = v1::Attached {
            fail: None,
            lost: lost.into_iter().map(lost_to).map(with_lapse).collect(),
            leader_epoch: self.state.leader_epoch.into(),
            reclaim,
            relaxed: self.state.settings.durability == Durability::Relaxed
                || self.state.activity.copy.policy().is_synchronous,
            root_squash: self.state.settings.root_squash || squashed,
            first_version: self.state.first_version,
            starts: self.state.starts.ids.clone(),
            reused,
            lost_versions,
            file_system_id: FileSystemId::of_key(&self.state.cookie_key).0,
            ordered_calls: true,
            made_directories: true,
            made_symlinks: true,
            delegates,
            prefetches: true,
            packs_commits: true,
            takeovers: true,
            keeps_unfinished: true,
            promises_max: machines.hub.promises_max() as u64,
            defers_squashed: true,
            acts_as,
            name_servers: machines.outboxes.name_servers.clone(),
            batched_releases: true,
            calls_in_turn: true,
            dependent_calls: true,
            last_lapse: machines.lapses.last(sid).0,
            tokens: true,
            has_stores: self.state.objects.is_shared() && stores == StoresFor::All,
            has_guarded_stores: self.state.objects.is_shared() && stores == StoresFor::Guarded,
        };
        machines.outboxes.send(sid, from_server::Kind::Attached(attached));
        machines.hub(now, callback::Event::Attach { session: sid });
        repeat_recalls(&mut machines, now, sid);
        Ok((stream, queue))
    }

    /// Handles one message of a control stream. An error ends the stream.
    pub fn handle_message(
        &self,
        sid: SessionId,
        epoch: Seq,
        kind: from_client::Kind,
    ) -> Result<()> {
        let now = self.state.clock.now();
        let inos = |inos: Vec<u64>| inos.into_iter().map(ino_from).collect::<Vec<_>>();
        let versions =
            |v: Vec<v1::Version>| v.into_iter().map(|v| (ino_from(v.ino), v.ver)).collect();
        let mut machines = self.state.lock();
        let event = match kind {
            from_client::Kind::Attach(_) => fail!(Invalid, "a stream attaches only once"),
            from_client::Kind::Renew(renew) => {
                let open = machines.open_since;
                let overdue = open.and_then(|open| machines.hub.overdue(sid, now, open));
                let answer = machines.session(now, Event::Renew { sid, epoch, overdue });
                return match answer {
                    Some(Effect::RenewAck { term, blocked_on, .. }) => {
                        let ack = v1::RenewAck {
                            echo_ms: renew.send_time_ms,
                            term_ms: millis(term),
                            server_time: Some(time_to(self.state.clock.wall())),
                            blocked_on: blocked_on.unwrap_or(0),
                        };
                        machines.outboxes.send(sid, from_server::Kind::RenewAck(ack));
                        let has_finished = record_report(&mut machines, sid, renew);
                        // A renewal follows all earlier messages of the client.
                        machines.after_contact(now);
                        drop(machines);
                        if has_finished {
                            self.coherence.delegations.save_later();
                        }
                        Ok(())
                    }
                    Some(Effect::Refused(error)) => Err(error),
                    _ => Err(FsError::new(Code::Io, "the session table returned no result")),
                };
            }
            from_client::Kind::Progress(progress) => {
                let (id, bytes) = (GrantId(progress.grant), progress.bytes);
                machines.grant(now, grant::Event::Progress { session: sid, id, bytes });
                return Ok(());
            }
            from_client::Kind::Writers(report) => {
                if machines.is_remembered(sid) {
                    machines.feed.report(sid, &report);
                }
                return Ok(());
            }
            from_client::Kind::Ack(ack) => callback::Event::Ack {
                session: sid,
                number: ack.number,
                open: inos(ack.open),
                keep: versions(ack.keep),
            },
            from_client::Kind::Forget(forget) => {
                let attrs = forget.attrs.into_iter().map(|ino| Key::Attr(ino_from(ino)));
                let dirs = forget.dirs.into_iter().map(|ino| Key::Dir(ino_from(ino)));
                callback::Event::Forget { session: sid, keys: attrs.chain(dirs).collect() }
            }
            from_client::Kind::OpenHold(hold) => {
                callback::Event::OpenHold { session: sid, inos: inos(hold.inos) }
            }
            from_client::Kind::Unpin(unpin) => {
                callback::Event::Unpin { session: sid, versions: versions(unpin.versions) }
            }
            from_client::Kind::OrphanDone(done) => {
                callback::Event::OrphanDone { session: sid, inos: inos(done.inos) }
            }
        };
        machines.hub(now, event);
        Ok(())
    }

    /// Removes a broken or rejected stream. The session continues.
    pub fn detached(&self, sid: SessionId, stream: u64) {
        tracing::debug!(session = %sid, stream, "control stream ended");
        self.state.lock().outboxes.close_stream(sid, stream);
    }

    /// Closes a session. Returns after the closing is journaled.
    pub async fn close(&self, caller: &Caller) -> Result<()> {
        {
            let mut machines = self.state.lock();
            let known = machines
                .sessions
                .sessions()
                .any(|s| s.sid == caller.sid && s.epoch == caller.epoch);
            require!(known, SessionExpired, "session {} has ended", caller.sid);
            machines.session(self.state.clock.now(), Event::Close { sid: caller.sid });
        }
        self.state.journal_settled().await
    }

    /// Ends a lapsed session for an administrator, and returns its description once that is
    /// journaled. A client with a lease could go on serving its cache. `record` gets the
    /// description before any wait, so a caller that disconnects cannot cancel it.
    pub async fn drop_lapsed(&self, sid: SessionId, record: impl FnOnce(&str)) -> Result<String> {
        let description = {
            let (now, mut machines) = (self.state.clock.now(), self.state.lock());
            match machines.sessions.state(sid) {
                Some(SessionState::Courtesy { .. }) => {}
                Some(_) => fail!(Busy, "it is connected, or was within its session lease"),
                None => fail!(NotFound, "there is no such session"),
            }
            let description = machines.sessions.description(sid).unwrap_or_default().to_owned();
            machines.session(now, Event::Expire { sid, reason: CloseReason::Administrator });
            description
        };
        record(&description);
        self.state.journal_settled().await.map(|()| description)
    }

    /// Ends every control stream, when the server stops.
    pub fn close_streams(&self) {
        self.state.lock().outboxes.shutdown();
    }

    /// Sets `Attached.name_servers`. After a change, clients attach again and so receive it.
    #[doc(hidden)]
    pub fn announce_name_servers(&self, addresses: Vec<String>) {
        let mut machines = self.state.lock();
        if machines.outboxes.name_servers != addresses {
            machines.outboxes.name_servers = addresses;
            machines.outboxes.shutdown();
        }
    }
}

/// Records what a renewal says about its client. Returns whether it has finished a directory.
fn record_report(machines: &mut Machines, sid: SessionId, renew: v1::Renew) -> bool {
    match renew.recovered {
        0 => machines.recovery_counts.remove(&sid),
        count => machines.recovery_counts.insert(sid, count),
    };
    let unfinished = Vec::from_iter(renew.unfinished.into_iter().map(ino_from));
    machines.unfinished.finish(sid, dfs_core::OpId(renew.finished_below_op), &unfinished)
}

/// Sends the recalls that an earlier stream may have lost.
fn repeat_recalls(machines: &mut Machines, now: BootTime, sid: SessionId) {
    let recalls: Vec<_> = machines
        .grants
        .grants()
        .filter(|g| g.grant.session == sid && matches!(g.state, grant::State::Recalling { .. }))
        .map(|g| g.grant)
        .collect();
    for g in recalls {
        if !g.token {
            machines.outboxes.recall(sid, g.ino, g.id, g.fence, g.min_until.since(now));
        }
        for part in machines.grants.recalled_parts(g.ino, g.id) {
            machines.outboxes.recall_part(&g, part);
        }
    }
    // The client may also have missed the grant of a lock right, and would never return it.
    machines.change_locks(now, |locks, now| {
        locks.recall_rights_of(now, sid);
        Vec::new()
    });
}

/// Ends what a killed daemon held and its successor does not know.
fn drop_leftovers(machines: &mut Machines, now: BootTime, session: SessionId, kept: &v1::Takeover) {
    let (grants, open) = (BTreeSet::from_iter(&kept.grants), BTreeSet::from_iter(&kept.open));
    let all = machines.grants.grants().map(|info| info.grant);
    let left = Vec::from_iter(all.filter(|it| it.session == session && !grants.contains(&it.id.0)));
    for grant::Grant { ino, id, fence, .. } in left {
        machines.grant(now, grant::Event::Release { session, ino, id, fence });
    }
    let inos = machines.hub.open_holds(session).filter(|ino| !open.contains(&ino.0)).collect();
    machines.hub(now, callback::Event::OrphanDone { session, inos });
    machines.uploads.forget(session);
    // The names in its kernel end by themselves within a term. An eviction before that would have to
    // drop all names, which detaches the file systems that are mounted on them.
    if let Some(dfs_core::session::State::Active { lapse_at }) = machines.sessions.state(session) {
        machines.hub.postpone_evictions(session, lapse_at);
    }
}

fn advertised_limits() -> v1::Limits {
    v1::Limits {
        inline_max_bytes: limits::INLINE_MAX as u32,
        message_max_bytes: limits::MESSAGE_MAX as u32,
        stripe_unit_bytes: limits::STRIPE_UNIT,
        replay_slots: limits::REPLAY_SLOTS as u32,
        lease_wait_max_ms: millis(limits::LEASE_WAIT_MAX),
    }
}
