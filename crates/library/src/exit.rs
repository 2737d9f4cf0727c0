//! Ending the sessions of a process that exits without dropping them.
//!
//! Until a session ends or its term runs out, other clients must wait before they change what it
//! has cached.

use crate::client::{Client, Unsaved};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The clients of this process, and those that a forked child has inherited.
static CLIENTS: Mutex<Vec<Weak<Client>>> = Mutex::new(Vec::new());

pub(crate) fn register(client: &Arc<Client>) {
    let mut clients = CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    clients.retain(|client| client.strong_count() > 0);
    clients.push(Arc::downgrade(client));
}

/// Ends every session of this process. Call it before `std::process::exit` or `_exit`, which drop
/// nothing. Later calls through these sessions fail with `NotConnected`.
pub fn end_sessions(unsaved: Unsaved) {
    let clients = CLIENTS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    for client in clients.iter().filter_map(Weak::upgrade) {
        client.end(unsaved);
    }
}
