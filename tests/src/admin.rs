//! RPCs that tests send to the server without a mount.

use crate::server::Server;
use dfs_client::config::Address;
use dfs_client::transport::Channels;
use dfs_proto::v1::admin_client::AdminClient;
use dfs_proto::v1::locks_client::LocksClient;
use dfs_proto::v1::{
    DoCreateReq, Fail, GrantsReq, LockIdReq, LockInfo, LocksReq, ObjectHeader, UnlockIdReq, User,
};
use dfs_server::storeserver::Peers;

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

/// Writes a whole file to the first file store that the server names.
pub fn write_to_store(server: &Server, path: &str, content: Vec<u8>) {
    run(Box::pin(async {
        let peers = Peers::new(None);
        let mut names = peers.names(&server.address().to_string()).expect("a valid address");
        let place = names.do_create(DoCreateReq { path: path.into() }).await.expect("a reply");
        let (version, store) = (place.get_ref().version, &place.get_ref().stores[0]);
        let header = ObjectHeader { path: path.into(), version, ..ObjectHeader::default() };
        let store = peers.to(store).expect("a valid address");
        dfs_proto::objects::create(store, header, content.into()).await.expect("the file fits");
    }));
}

/// With authentication, it uses the identity of the data directory's owner.
fn connect(server: &Server) -> Channels {
    Channels::new(&Address::Tcp(server.address().to_string())).expect("a valid address")
}

fn run<T>(calls: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("cannot make a runtime").block_on(calls)
}
