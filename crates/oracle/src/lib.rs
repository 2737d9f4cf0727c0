//! The ZooKeeper client of dfs (PROTOCOL 6.7): leader election, and the few values that name
//! servers share.
//!
//! The ephemeral node `/leader` exists while a name server leads. Its two lines are the `host:port`
//! of the service and the host name. `/standby` is ephemeral too. The other nodes hold text.
//!
//! Only name servers write ([`ZooKeeper`]). File stores and clients read ([`LeaderLookup`]), create
//! nothing, and replace their session whenever it fails.

mod acl;
mod compat;
mod election;
mod lookup;
mod session;
mod settings;
mod watch;

pub use election::ZooKeeper;
pub use lookup::{LeaderLookup, leader_of};
pub use session::SESSION;
pub use settings::{Access, check_settings};
pub use watch::{Published, Watch};

/// The node that names the leader.
const LEADER: &str = "/leader";
/// The ephemeral node of a standby that is able to take over.
const STANDBY: &str = "/standby";
/// The node with the minimum replica version. It exists whenever [`LEADER`] does.
const MINVER: &str = "/minver";

/// The `host:port` in the data of [`LEADER`].
fn service_of(data: &[u8]) -> Option<String> {
    String::from_utf8_lossy(data).lines().next().map(str::to_owned)
}
