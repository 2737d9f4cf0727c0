//! Admin and lock RPCs that tests send to the server without a mount.

use crate::server::Server;
use dfs_client::config::Address;
use dfs_client::transport::Channels;
use dfs_proto::v1::admin_client::AdminClient;
use dfs_proto::v1::locks_client::LocksClient;
use dfs_proto::v1::{Fail, GrantsReq, LockIdReq, LockInfo, LocksReq, UnlockIdReq, User};

/// Lists the held record locks, followed by the waiting requests.
pub fn locks(server: &Server) -> Vec<LockInfo> {
    run(async {
        let mut admin = AdminClient::new(connect(server).names().clone());
        admin.locks(LocksReq::default()).await.expect("locks are listed").into_inner().locks
    })
}

/// Whether any client holds a lease.
pub fn has_leases(server: &Server) -> bool {
    run(async {
        let mut admin = AdminClient::new(connect(server).names().clone());
        let reply = admin.grants(GrantsReq::default()).await.expect("leases are listed");
        !reply.into_inner().grants.is_empty()
    })
}

/// Takes or releases a persistent write lock by inode number. Returns the failure, if any.
pub fn lock_file(server: &Server, file_id: u64, lock: bool) -> Option<Fail> {
    run(async {
        let user = Some(User { client: "a test".into(), ..User::default() });
        let mut locks = LocksClient::new(connect(server).names().clone());
        if lock {
            let request = LockIdReq { file_id, write: true, wait_ms: 60_000, user };
            locks.lock(request).await.expect("an answer").into_inner().fail
        } else {
            let request = UnlockIdReq { file_id, user };
            locks.unlock(request).await.expect("an answer").into_inner().fail
        }
    })
}

/// With authentication, it uses the identity of the data directory's owner.
fn connect(server: &Server) -> Channels {
    Channels::new(&Address::Tcp(server.address().to_string())).expect("a valid address")
}

fn run<T>(calls: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("cannot make a runtime").block_on(calls)
}
