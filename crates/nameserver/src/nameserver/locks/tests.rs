//! The deadline of a recall while the holder waits for the server.

use super::request::LeaseRequest;
use crate::nameserver::fixture::{Client, start};
use crate::nameserver::{Message, op};
use dfs_core::Ino;
use dfs_core::access::Credentials;
use dfs_core::limits::RECALL_PROGRESS;
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_proto::v1::{self, from_client, from_server::Kind};
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(120);

/// Waits for a push of the wanted kind and returns its number.
async fn until_push(pushes: &mut Receiver<Message>, is_wanted: fn(&Kind) -> bool) -> u64 {
    loop {
        let message = timeout(LIMIT, pushes.recv()).await.unwrap().unwrap();
        if message.kind.as_ref().is_some_and(is_wanted) {
            return message.push;
        }
    }
}

#[tokio::test]
async fn regression_appender_keeps_a_lease_whose_reply_waits_for_a_slow_client() {
    let objects = tempfile::tempdir().unwrap();
    let (server, clock) = start(objects.path());
    let user = |uid| Credentials::new(uid, uid, Vec::new());
    let (slow, mut invalidations) = Client::attach(&server, Credentials::root()).await;
    let (appender, mut recalls) = Client::attach(&server, user(1)).await;
    let (rival, _pushes) = Client::attach(&server, user(2)).await;
    let name = Name::new(b"log").unwrap();
    let create = op::Create { dir: Ino::ROOT, name, mode: 0o666.into(), exclusive: true };
    let ino = slow.mutate(create).await.unwrap();
    server.reader.attributes(&slow.caller, ino).await.unwrap();
    let acquire = |client: &Client| {
        let (server, caller) = (server.clone(), client.caller.clone());
        let request = LeaseRequest::cached_write(ino, true);
        tokio::spawn(async move { server.leases.acquire(&caller, request).await })
    };

    let reply = acquire(&appender);
    let number = until_push(&mut invalidations, |kind| matches!(kind, Kind::Inval(_))).await;
    let _waiting = acquire(&rival);
    until_push(&mut recalls, |kind| matches!(kind, Kind::Recall(_))).await;
    clock.advance(RECALL_PROGRESS + Duration::from_secs(1));
    server.state.tick();
    assert!(!reply.is_finished());
    let ack = from_client::Kind::Ack(v1::Ack { number, ..Default::default() });
    server.sessions.handle_message(slow.caller.sid, slow.caller.epoch, ack).unwrap();
    let grant = timeout(LIMIT, reply).await.unwrap().unwrap().unwrap();

    // The holder still has the time to commit.
    clock.advance(Duration::from_secs(1));
    server.state.tick();
    let machines = server.state.inspect();
    machines
        .grants
        .check_commit(appender.caller.sid, ino, grant.id, grant.fence, Range::ALL)
        .unwrap();
}
