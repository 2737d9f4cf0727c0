//! Who the users of this machine are at the server, where each acts by his own Kerberos ticket (`multiuser`).
//!
//! A ticket is looked for when its user first asks something, and counts for all his processes. It is shown anew from
//! time to time, and when that fails he is nobody again.

use super::Rpc;
use super::backoff::Attempts;
use crate::config::Address;
use crate::interrupt;
use crate::transport::{Introducer, beside};
use dfs_core::access::Credentials;
use dfs_core::limits::{TICKET_MISSED_FOR, TICKET_SHOWN_EVERY};
use dfs_core::{Code, FsError, Result};
use dfs_tls::Bearer;
use std::collections::HashMap;
use std::ffi::OsString;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::Mutex as Queue;
use tokio::time::{Instant, sleep};

/// A thread of this machine that asks for something.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// Its number.
    pub tid: u32,
    /// Its user.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Finds out where it says that its ticket is. May wait.
    pub ticket_cache: fn(&Asker) -> Option<OsString>,
}

/// See the module.
pub(super) struct Users {
    introducer: Introducer,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Who each is at the server, by his number here.
    proven: HashMap<u32, Credentials>,
    /// When a thread of a user had no ticket. Not by user alone: what he starts after `kinit` has one at once.
    missed: HashMap<(u32, u32), Instant>,
    /// Tickets of one user are looked for one at a time: he can make that take long.
    turns: HashMap<u32, Arc<Queue<()>>>,
}

impl Users {
    pub(super) fn new(server: &Address) -> Users {
        Users { introducer: Introducer::new(server), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known(&self, asker: &Asker) -> Option<Credentials> {
        let state = self.state();
        let missed = state.missed.get(&(asker.uid, asker.tid));
        let missed = missed.is_some_and(|at| at.elapsed() < TICKET_MISSED_FOR);
        state.proven.get(&asker.uid).cloned().or_else(|| missed.then(Credentials::nobody))
    }

    /// Errors: `Interrupted`; those of a server that is away.
    async fn find(self: &Arc<Self>, asker: Asker) -> Result<Credentials> {
        let turn = {
            let mut state = self.state();
            state.missed.retain(|_, at| at.elapsed() < TICKET_MISSED_FOR);
            state.turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            state.turns.entry(asker.uid).or_default().clone()
        };
        let turn = interrupt::wait(turn.lock_owned()).await?;
        if let Some(known) = self.known(&asker) {
            return Ok(known);
        }
        let users = self.clone();
        // His turn lasts to the end, also if a signal ends the wait.
        let shown = tokio::spawn(async move {
            let _turn = turn;
            users.show(asker).await
        });
        interrupt::wait(shown).await?.map_err(|error| FsError::new(Code::Io, error.to_string()))?
    }

    async fn show(self: &Arc<Self>, asker: Asker) -> Result<Credentials> {
        let Asker { tid, uid, gid, ticket_cache } = asker;
        let bearer = Bearer { uid, gid, cache: beside(move || Ok(ticket_cache(&asker))).await? };
        match self.introducer.introduce(bearer.clone()).await {
            Ok((user, lasts)) => {
                tracing::info!(uid, acts_as = user.uid, "a user has shown his ticket");
                self.state().proven.insert(uid, user.clone());
                tokio::spawn(keep(Arc::downgrade(self), bearer, lasts));
                Ok(user)
            }
            Err(error) if is_away(&error) => Err(error),
            Err(error) => {
                tracing::warn!(uid, %error, "a user is nobody");
                self.state().missed.insert((uid, tid), Instant::now());
                Ok(Credentials::nobody())
            }
        }
    }
}

/// Shows the ticket of a user again and again, until he has none that counts or the mount ends.
async fn keep(users: Weak<Users>, bearer: Bearer, mut lasts: Duration) {
    loop {
        sleep((lasts / 2).clamp(TICKET_MISSED_FOR, TICKET_SHOWN_EVERY)).await;
        let Some(users) = users.upgrade() else { return };
        match users.introducer.introduce(bearer.clone()).await {
            Ok((user, left)) => {
                users.state().proven.insert(bearer.uid, user);
                lasts = left;
            }
            Err(error) if is_away(&error) => lasts = lasts.min(TICKET_SHOWN_EVERY / 4),
            Err(error) => {
                tracing::info!(uid = bearer.uid, %error, "a user is nobody again");
                users.state().proven.remove(&bearer.uid);
                return;
            }
        }
    }
}

/// Whether a failure says nothing about the ticket.
fn is_away(error: &FsError) -> bool {
    matches!(error.code, Code::Unavailable | Code::StaleLeader)
}

impl Rpc {
    /// Who somebody is by his ticket, if that is known.
    pub(crate) fn user_now(&self, asker: &Asker) -> Option<Credentials> {
        self.users.as_ref()?.known(asker)
    }

    /// Who somebody is by his ticket. Errors: those of waiting for a lost server.
    pub(crate) async fn user(&self, asker: Asker) -> Result<Credentials> {
        let Some(users) = &self.users else { return Ok(Credentials::nobody()) };
        let mut attempts = Attempts::new(self);
        loop {
            if let Some(known) = users.known(&asker) {
                return Ok(known);
            }
            let sid = attempts.ready().await?.sid;
            match users.find(asker).await {
                Ok(user) => return Ok(user),
                Err(error) => attempts.again(sid, error).await?,
            }
        }
    }
}
