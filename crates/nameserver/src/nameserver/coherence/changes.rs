//! Broadcasts committed changes to watchers.

use dfs_core::callback::Item;
use std::sync::Arc;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::broadcast::{Receiver, Sender};

/// Maximum backlog of a listener. One that falls further behind is told that it missed changes.
pub(crate) const QUEUE: usize = 16_384;

/// Maximum number of changes delivered in one call.
const AT_ONCE: usize = 1000;

/// The items that one change affected.
pub type ChangedItems = Arc<[Item]>;

/// A subscription to changes.
pub struct Listener(Receiver<ChangedItems>);

impl Listener {
    /// Waits for changes and returns those available. `None` if some were missed.
    pub async fn next(&mut self) -> Option<Vec<ChangedItems>> {
        let first = self.0.recv().await.ok()?;
        self.receive(vec![first], AT_ONCE)
    }

    /// Returns the whole backlog without waiting. `None` if some changes were missed.
    pub(crate) fn available(&mut self) -> Option<Vec<ChangedItems>> {
        self.receive(Vec::new(), QUEUE)
    }

    fn receive(&mut self, mut all: Vec<ChangedItems>, max: usize) -> Option<Vec<ChangedItems>> {
        while all.len() < max {
            match self.0.try_recv() {
                Ok(more) => all.push(more),
                Err(TryRecvError::Lagged(_)) => return None,
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        Some(all)
    }
}

/// The sending side of the broadcast.
#[derive(Clone)]
pub struct Changes(Sender<ChangedItems>);

impl Default for Changes {
    fn default() -> Changes {
        Changes(Sender::new(QUEUE))
    }
}

impl Changes {
    /// Subscribes to all future changes.
    pub fn listen(&self) -> Listener {
        Listener(self.0.subscribe())
    }

    /// Whether all listeners have received all changes.
    #[cfg(test)]
    pub(crate) fn is_drained(&self) -> bool {
        self.0.is_empty()
    }

    /// Broadcasts a completed change. Listeners that subscribed while it was in flight receive it
    /// too, because they may have read the previous state.
    pub(crate) fn broadcast(&self, items: ChangedItems) {
        // An error only means that there are no listeners.
        let _ = self.0.send(items);
    }
}
