//! Releasing several leases in one call.

use crate::harness::{Client, Running, run};
use dfs_core::{Code, limits};
use dfs_proto::call::Reply;
use dfs_proto::v1::*;

async fn create(client: &mut Client, name: &str) -> ReleasedLease {
    let created = client.create(name).await.into_result().unwrap();
    let grant = created.grant.unwrap();
    ReleasedLease { ino: created.attr.unwrap().ino, grant: grant.id, fence: grant.fence }
}

async fn release(client: &mut Client, leases: &[ReleasedLease]) -> Result<(), Code> {
    let (ReleasedLease { ino, grant, fence }, more) = (leases[0], leases[1..].to_vec());
    let request = client.ask(ReleaseReq { ino, grant, fence, more, ..Default::default() });
    let reply = client.coherence.release(request).await.unwrap().into_inner();
    reply.into_result().map(drop).map_err(|error| error.code)
}

async fn can_acquire(client: &mut Client, lease: ReleasedLease) -> bool {
    let request = AcquireReq { ino: lease.ino, write: true, nonblock: true, ..Default::default() };
    let request = client.ask(request);
    client.coherence.acquire(request).await.unwrap().into_inner().fail.is_none()
}

#[test]
fn batched_release_skips_leases_that_are_gone_or_foreign() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (mut a, mut b) = (Client::connect(&server, 1).await, Client::connect(&server, 2).await);
        let mut own = Vec::new();
        for name in ["0", "1", "2", "3"] {
            own.push(create(&mut a, name).await);
        }
        assert_eq!(release(&mut b, &own).await, Err(Code::Fenced));
        assert_eq!(release(&mut a, &own[..1]).await, Ok(()));
        assert_eq!(release(&mut a, &[own[1], own[0], own[2]]).await, Ok(()));
        let too_many = vec![own[3]; limits::GRANTS_PER_SESSION + 2];
        assert_eq!(release(&mut a, &too_many).await, Err(Code::Invalid));
        assert!(!can_acquire(&mut b, own[3]).await);
        // The status is that of the first lease, and does not affect the others.
        assert_eq!(release(&mut a, &[own[0], own[3]]).await, Err(Code::Fenced));
        for lease in own {
            assert!(can_acquire(&mut b, lease).await);
        }
    });
}
