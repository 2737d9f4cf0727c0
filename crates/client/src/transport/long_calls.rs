//! The connections for calls that can stay open for long: waits for locks and leases, and listings
//! that a program reads slowly. If they used all streams of a connection, the calls that end their
//! wait could not be sent.

use dfs_core::Result;
use dfs_core::limits::CALLS_PER_CONNECTION;
use dfs_proto::link::Route;
use parking_lot::Mutex;
use std::sync::Arc;

/// Long calls per connection. The other streams remain for short calls.
const CALLS_MAX: usize = CALLS_PER_CONNECTION as usize / 2;
/// Beyond this number of connections, long calls wait for a stream of the last one.
const CONNECTIONS_MAX: usize = 64;

/// The metadata connection and its overflow connections. Each call holds a reference to its route.
#[derive(Debug)]
pub(super) struct LongCallRoutes(Mutex<Vec<Arc<Route>>>);

impl LongCallRoutes {
    pub(super) fn new(metadata: Route) -> LongCallRoutes {
        LongCallRoutes(Mutex::new(vec![Arc::new(metadata)]))
    }

    /// The first route with room for another call, or a new one from `connect`. The call counts
    /// until the result is dropped.
    pub(super) fn reserve(&self, connect: impl FnOnce() -> Result<Route>) -> Result<Arc<Route>> {
        let mut routes = self.0.lock();
        if let Some(route) = routes.iter().find(|route| Arc::strong_count(route) <= CALLS_MAX) {
            return Ok(route.clone());
        }
        if routes.len() < CONNECTIONS_MAX {
            routes.push(Arc::new(connect()?));
        }
        Ok(routes[routes.len() - 1].clone())
    }
}
