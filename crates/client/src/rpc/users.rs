//! Maps local users to server identities by their Kerberos tickets (`multiuser`).
//!
//! A user's ticket is looked up at the first request and applies to all of that user's processes.
//! It is presented again periodically; if that fails, the user is mapped to `nobody` again.

use super::Rpc;
use super::attempts::Attempts;
use crate::config::Address;
use crate::handover::{Key, Kind, Table};
use crate::interrupt;
use crate::transport::{TicketAuthenticator, on_blocking_thread};
use dfs_core::access::Credentials;
use dfs_core::limits::{TICKET_REFRESH_INTERVAL, TICKET_RETRY_INTERVAL};
use dfs_core::{Code, FsError, Result};
use dfs_tls::TicketOwner;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Mutex as Queue;
use tokio::time::{Instant, sleep};

/// The local thread that makes a request.
#[derive(Clone, Copy, Debug)]
pub struct Requester {
    /// Thread ID.
    pub tid: u32,
    /// User ID.
    pub uid: u32,
    /// Group ID.
    pub gid: u32,
    /// Finds the name of the thread's ticket cache. May block.
    pub ticket_cache: fn(&Requester) -> Option<OsString>,
}

/// The authenticated users of a `multiuser` mount.
pub(super) struct Users {
    authenticator: TicketAuthenticator,
    state: Mutex<State>,
    table: Table,
}

#[derive(Default)]
struct State {
    /// Server credentials by local user ID.
    proven: HashMap<u32, Credentials>,
    /// When a (user, thread) had no ticket. Per thread, so a process started after `kinit` works.
    missed: HashMap<(u32, u32), Instant>,
    /// Serializes the ticket lookups of each user, who can make them slow.
    turns: HashMap<u32, Arc<Queue<()>>>,
}

impl Users {
    pub(super) fn new(server: &Address, table: Table) -> Users {
        Users { authenticator: TicketAuthenticator::new(server), state: Mutex::default(), table }
    }

    fn known(&self, requester: &Requester) -> Option<Credentials> {
        let state = self.state.lock();
        let missed = state.missed.get(&(requester.uid, requester.tid));
        let missed = missed.is_some_and(|at| at.elapsed() < TICKET_RETRY_INTERVAL);
        state.proven.get(&requester.uid).cloned().or_else(|| missed.then(Credentials::nobody))
    }

    /// Errors: `Interrupted`; those of an unreachable server.
    async fn find(self: &Arc<Self>, requester: Requester) -> Result<Credentials> {
        let turn = {
            let mut state = self.state.lock();
            state.missed.retain(|_, at| at.elapsed() < TICKET_RETRY_INTERVAL);
            state.turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            state.turns.entry(requester.uid).or_default().clone()
        };
        let turn = interrupt::wait(turn.lock_owned()).await?;
        if let Some(known) = self.known(&requester) {
            return Ok(known);
        }
        let users = self.clone();
        // The user's lock is held to the end, even if a signal interrupts the wait.
        let shown = dfs_threads::spawn(async move {
            let _turn = turn;
            users.present_ticket(requester).await
        });
        interrupt::wait(shown).await?.map_err(|error| FsError::new(Code::Io, error.to_string()))?
    }

    async fn present_ticket(self: &Arc<Self>, requester: Requester) -> Result<Credentials> {
        let Requester { tid, uid, gid, ticket_cache } = requester;
        let bearer = TicketOwner {
            uid,
            gid,
            cache: on_blocking_thread(move || Ok(ticket_cache(&requester))).await?,
        };
        match self.authenticator.authenticate(bearer.clone()).await {
            Ok((user, lasts)) => {
                tracing::info!(uid, acts_as = user.uid, "user authenticated by Kerberos");
                self.state.lock().proven.insert(uid, user.clone());
                let cache = || bearer.cache.clone().unwrap_or_default().into_vec();
                self.table.put(Key(Kind::User, uid.into(), gid.into()), cache);
                dfs_threads::spawn(renew_periodically(Arc::downgrade(self), bearer, lasts));
                Ok(user)
            }
            Err(error) if is_transient(&error) => Err(error),
            Err(error) => {
                tracing::warn!(uid, %error, "no valid ticket: the user is mapped to nobody");
                self.state.lock().missed.insert((uid, tid), Instant::now());
                Ok(Credentials::nobody())
            }
        }
    }
}

/// Presents a user's ticket periodically, until there is no valid one or the mount ends.
async fn renew_periodically(users: Weak<Users>, bearer: TicketOwner, mut lasts: Duration) {
    loop {
        sleep((lasts / 2).clamp(TICKET_RETRY_INTERVAL, TICKET_REFRESH_INTERVAL)).await;
        let Some(users) = users.upgrade() else { return };
        match users.authenticator.authenticate(bearer.clone()).await {
            Ok((user, left)) => {
                users.state.lock().proven.insert(bearer.uid, user);
                lasts = left;
            }
            Err(error) if is_transient(&error) => lasts = lasts.min(TICKET_REFRESH_INTERVAL / 4),
            Err(error) => {
                tracing::info!(uid = bearer.uid, %error, "ticket no longer valid: user is nobody");
                users.state.lock().proven.remove(&bearer.uid);
                users.table.remove(Key(Kind::User, bearer.uid.into(), bearer.gid.into()));
                return;
            }
        }
    }
}

/// Whether a failure says nothing about the ticket.
fn is_transient(error: &FsError) -> bool {
    matches!(error.code, Code::Unavailable | Code::StaleLeader)
}

impl Rpc {
    /// Keeps presenting the tickets that a killed daemon knew, because open files depend on them.
    pub(crate) fn renew_inherited_tickets(&self) {
        let Some(users) = &self.users else { return };
        for (Key(_, uid, gid), cache) in users.table.all::<Vec<u8>>(Kind::User) {
            let cache = (!cache.is_empty()).then(|| OsString::from_vec(cache));
            let bearer = TicketOwner { uid: uid as u32, gid: gid as u32, cache };
            dfs_threads::spawn(renew_periodically(Arc::downgrade(users), bearer, Duration::ZERO));
        }
    }

    /// The caller's server credentials, if they are cached.
    pub(crate) fn user_now(&self, requester: &Requester) -> Option<Credentials> {
        self.users.as_ref()?.known(requester)
    }

    /// The caller's server credentials. Errors: those of waiting for an unreachable server.
    pub(crate) async fn user(&self, requester: Requester) -> Result<Credentials> {
        let Some(users) = &self.users else { return Ok(Credentials::nobody()) };
        let mut attempts = Attempts::new(self);
        loop {
            if let Some(known) = users.known(&requester) {
                return Ok(known);
            }
            let sid = attempts.ready().await?.sid;
            match users.find(requester).await {
                Ok(user) => return Ok(user),
                Err(error) => attempts.again(sid, error).await?,
            }
        }
    }
}
