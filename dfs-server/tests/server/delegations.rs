//! Delegations outlast a leader (`docs/internals/design/delegated-directories.md`). The servers
//! share only their metadata.

use crate::harness::{Client, Control, Running, run};
use dfs_core::negotiate::DELEGATION;
use dfs_proto::call::Reply;
use dfs_proto::v1::inval_item::What;
use dfs_proto::v1::*;
use dfs_server::nameserver::Settings;
use std::path::Path;
use std::sync::Arc;

async fn lead(dir: &Path) -> Running {
    Running::start_with(dir, |settings| Settings { followed: true, ..settings }).await
}

/// Stops a server whose clients are gone, and waits until it has closed the metadata.
async fn stop(server: Running) {
    let names = server.server.as_ref().unwrap();
    names.flush().await.unwrap();
    let store = Arc::downgrade(&names.store);
    server.kill().await;
    while store.strong_count() > 0 {
        tokio::task::yield_now().await;
    }
}

/// Opens or resumes the session of mount `n`, which accepts delegations.
async fn holder(server: &Running, n: u8) -> (Client, Control) {
    let mut client = Client::connect(server, n).await;
    client.rep.features = vec![DELEGATION.into()];
    let control = client.attach().await;
    (client, control)
}

/// Creates a directory in the root, and returns its number and whether it is delegated.
async fn mkdir(client: &mut Client, name: &'static str) -> (u64, bool) {
    let request = MkdirReq { dir: 1, name: name.into(), mode: 0o755, ..Default::default() };
    let request = client.ask(request);
    let made = client.meta.mkdir(request).await.unwrap().into_inner().into_result().unwrap();
    (made.attr.unwrap().ino, made.mark.unwrap().delegated_made)
}

/// Starts to read the attributes of an inode.
fn read(reader: &mut Client, ino: u64) -> tokio::task::JoinHandle<AttrRep> {
    let (request, mut meta) = (reader.ask(GetAttrReq { caller: None, ino }), reader.meta.clone());
    tokio::spawn(async move { meta.get_attr(request).await.unwrap().into_inner() })
}

/// Asserts that a read of the inode recalls it, and waits for the holder's ack.
async fn read_recalls(reader: &mut Client, ino: u64, holder: &mut Control) {
    let mut reading = read(reader, ino);
    let (push, recall) = tokio::select! {
        early = &mut reading => panic!("inode {ino} was read without a recall: {early:?}"),
        push = holder.push() => push,
    };
    assert_eq!(recall.items, [InvalItem { what: Some(What::Undelegate(ino)) }]);
    holder.ack(push).await;
    assert_eq!(reading.await.unwrap().fail, None);
}

/// Asserts that a read of the inode sends nothing to the holder.
async fn read_recalls_nothing(reader: &mut Client, ino: u64, holder: &mut Control) {
    tokio::select! {
        read = read(reader, ino) => assert_eq!(read.unwrap().fail, None),
        (_, push) = holder.push() => panic!("inode {ino} is not delegated: {push:?}"),
    }
}

#[test]
fn next_leaders_recall_the_inodes_that_were_still_delegated() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = lead(dir.path()).await;
        let (mut a, mut control) = holder(&server, 1).await;
        let mut b = Client::connect(&server, 2).await;
        let (kept, recalled) = (mkdir(&mut a, "kept").await, mkdir(&mut a, "recalled").await);
        assert!(kept.1 && recalled.1);
        let (file, plain) = (create(&mut a, "file").await, create(&mut a, "plain").await);
        let request = a.ask(DelegateReq { caller: None, inos: vec![file] });
        assert_eq!(a.meta.delegate(request).await.unwrap().into_inner().inos, [file]);
        read_recalls(&mut b, recalled.0, &mut control).await;
        drop((a, b, control));
        stop(server).await;
        // This leader dies before a client reaches it.
        stop(lead(dir.path()).await).await;

        let server = lead(dir.path()).await;
        let (_a, mut control) = holder(&server, 1).await;
        let mut c = Client::connect(&server, 3).await;
        for ino in [recalled.0, plain] {
            read_recalls_nothing(&mut c, ino, &mut control).await;
        }
        for ino in [1, kept.0, file] {
            read_recalls(&mut c, ino, &mut control).await;
        }
    });
}

/// Creates a file in the root, without a lease.
async fn create(client: &mut Client, name: &'static str) -> u64 {
    let request = CreateReq { dir: 1, name: name.into(), mode: 0o644, ..Default::default() };
    let request = client.ask(request);
    let made = client.meta.create(request).await.unwrap().into_inner().into_result().unwrap();
    made.attr.unwrap().ino
}

#[test]
fn delegation_file_of_an_earlier_release_moves_to_the_metadata() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = lead(dir.path()).await;
        let mut a = Client::connect(&server, 1).await;
        let (first, second) = (mkdir(&mut a, "first").await, mkdir(&mut a, "second").await);
        assert!(!first.1 && !second.1, "only the file names them");
        let path = dir.path().join("delegations");
        let records = [a.rep.sid, first.0, a.rep.sid, second.0].map(u64::to_le_bytes);
        std::fs::write(&path, records.concat()).unwrap();
        drop(a);
        stop(server).await;

        for ino in [first.0, second.0] {
            let server = lead(dir.path()).await;
            let names = server.server.as_ref().unwrap();
            names.remember_delegations(&path).unwrap();
            names.flush().await.unwrap();
            assert!(!path.exists());
            let (a, mut control) = holder(&server, 1).await;
            let mut b = Client::connect(&server, 2).await;
            read_recalls(&mut b, ino, &mut control).await;
            drop((a, b, control));
            stop(server).await;
        }
    });
}
