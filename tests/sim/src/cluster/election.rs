//! Leader election in memory, with the session rules of ZooKeeper.

use crate::machine;
use dfs_core::{Code, FsError, Result};
use dfs_server::coordination::LeaderLease;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The coordination service. Clones share it.
#[derive(Clone, Default)]
pub struct Coordinator(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The machine of the leader, and when its session expires.
    leader: Option<(String, Duration)>,
    /// Counts the leaders.
    term: u64,
    /// Machines that cannot reach the service.
    isolated: BTreeSet<String>,
}

/// The session of a leader.
pub struct Term {
    coordinator: Coordinator,
    machine: String,
    number: u64,
}

impl Coordinator {
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.leader.take_if(|(_, expires)| *expires <= machine::time());
        state
    }

    /// The machine whose session holds the leadership; it may have died since.
    pub fn leader(&self) -> Option<String> {
        self.state().leader.as_ref().map(|(machine, _)| machine.clone())
    }

    /// Takes the leadership if it is free.
    pub fn campaign(&self, machine: &str) -> Option<Term> {
        let mut state = self.state();
        if state.leader.is_some() || state.isolated.contains(machine) {
            return None;
        }
        state.leader = Some((machine.to_owned(), machine::time() + LeaderLease::SESSION));
        state.term += 1;
        Some(Term { coordinator: self.clone(), machine: machine.to_owned(), number: state.term })
    }

    pub fn set_isolated(&self, machine: &str, is_isolated: bool) {
        match is_isolated {
            true => self.state().isolated.insert(machine.to_owned()),
            false => self.state().isolated.remove(machine),
        };
    }
}

impl Term {
    /// Renews the session, and returns whether it still holds the leadership.
    pub fn renew(&self) -> Result<bool> {
        let mut state = self.coordinator.state();
        if state.isolated.contains(&self.machine) {
            return Err(FsError::new(Code::Unavailable, "the coordinator is unreachable"));
        }
        let is_current = state.term == self.number;
        let session = state.leader.as_mut().filter(|_| is_current);
        Ok(session.map(|(_, expires)| *expires = machine::time() + LeaderLease::SESSION).is_some())
    }
}
