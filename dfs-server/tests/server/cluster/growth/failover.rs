//! A known store serves before its list of replicas is complete.

use super::populated::{Populated, fill_metadata, object};
use crate::cluster::site::{Server, until};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::convert::object_to;
use dfs_proto::v1::*;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// The default timers, so that no deadline of the leader expires on a busy machine.
const TIMERS: &str = "repair=20s";
/// Their list has 10 parts.
const OBJECTS: u64 = 10_000;
/// More than two parts of a list, and less than half of it.
const BUDGET: u64 = 60_000;

/// The holders of the last object, and the number of stores that may have further replicas.
async fn find(names: &Server) -> Option<(Vec<String>, u32)> {
    let objects = vec![object_to(object(OBJECTS / 100 - 1, 0))];
    let reply = names.names().find(FindReq { objects }).await.ok()?.into_inner();
    reply.into_result().ok().map(|mut reply| (reply.found.remove(0).stores, reply.absent))
}

pub(super) async fn is_listed(cluster: &Populated) -> bool {
    let objects = vec![object_to(object(0, 0))];
    let reply = cluster.names.names().find(FindReq { objects }).await;
    let reply = reply.ok().and_then(|reply| reply.into_inner().into_result().ok());
    reply.is_some_and(|reply| reply.absent == 0)
}

async fn until_listed(cluster: &Populated) {
    until("the lists are complete", async || is_listed(cluster).await.then_some(())).await;
}

/// Reads the first object of a file, and writes a file that needs an object.
pub(super) async fn read_and_write(cluster: &Populated, file: u64, new: &str) {
    let (mut client, name) = (cluster.client().await, format!("file{file}"));
    let read = client.get(&name, Some(Range { off: 0, len: 1 })).await;
    assert_eq!(read.unwrap(), [7]);
    client.put(new, &vec![1; 100_000]).await;
}

/// Forwards each connection until it has carried [`BUDGET`] bytes to `server`, and then closes it
/// or forwards nothing any more. Returns its address, and the number of such connections.
async fn relay(server: &str, closes: bool) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, server) = (listener.local_addr().unwrap(), Arc::new(server.to_owned()));
    let count = Arc::new(AtomicUsize::new(0));
    let exhausted = count.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            if !closes && exhausted.load(Ordering::Relaxed) > 0 {
                continue;
            }
            let Ok(mut far) = TcpStream::connect(&*server).await else { continue };
            let exhausted = exhausted.clone();
            tokio::spawn(async move {
                let ((mut from, mut back), (mut replies, mut to)) = (near.split(), far.split());
                let requests = async {
                    if copy(&mut (&mut from).take(BUDGET), &mut to).await? == BUDGET {
                        exhausted.fetch_add(1, Ordering::Relaxed);
                    }
                    if closes {
                        to.shutdown().await
                    } else {
                        copy(&mut from, &mut sink()).await.map(drop)
                    }
                };
                tokio::select! {
                    _ = requests => {}
                    _ = copy(&mut replies, &mut back) => {}
                }
            });
        }
    });
    (address, count)
}

/// Restarts the cluster, with a relay between each store and the name server. Returns their counts.
async fn restart_with_relay(cluster: &mut Populated, closes: bool) -> Vec<Arc<AtomicUsize>> {
    cluster.names.begin();
    // A store records the file system before it counts itself as registered.
    for store in &cluster.stores {
        let is_known = async || store.log().contains("registered with the name").then_some(());
        until("the store has registered", is_known).await;
    }
    until_listed(cluster).await;
    cluster.names.kill();
    let mut counts = Vec::new();
    for store in &mut cluster.stores {
        let (address, count) = relay(&cluster.names.address, closes).await;
        counts.push(count);
        store.kill();
        let at = store.args.iter().position(|arg| *arg == cluster.names.address).unwrap();
        store.args[at] = address.to_string();
        store.begin();
    }
    cluster.names.begin();
    counts
}

#[tokio::test]
async fn regression_listing_continues_after_each_broken_connection() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Populated::sparse(dir.path(), OBJECTS, TIMERS).await;
    let broken = restart_with_relay(&mut cluster, true).await;
    until_listed(&cluster).await;
    assert!(broken.iter().all(|count| count.load(Ordering::Relaxed) >= 2), "{broken:?}");
    assert_eq!(find(&cluster.names).await.unwrap().0.len(), 2);
}

#[tokio::test]
async fn regression_stores_serve_reads_and_writes_before_their_lists_arrive() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Populated::sparse(dir.path(), OBJECTS, TIMERS).await;
    restart_with_relay(&mut cluster, false).await;
    until("both stores are admitted", async || (cluster.registered().await == 2).then_some(()))
        .await;
    read_and_write(&cluster, OBJECTS / 100 - 1, "new").await;
    let (mut candidates, unlisted) = find(&cluster.names).await.unwrap();
    let mut stores = Vec::from_iter(cluster.stores.iter().map(|store| store.address.clone()));
    candidates.sort();
    stores.sort();
    assert_eq!((candidates, unlisted), (stores, 2));
}

/// A name server, and the first message of a store of its file system that only the test plays.
async fn leader(dir: &std::path::Path, timers: &'static str) -> (Server, RegisterReq) {
    let args = ["--role=name", "--num-file-servers=1", "--replicas=1", "--no-history"];
    let mut names = Server::with_timers(dir.join("names"), &args, Some(timers));
    let address = crate::cluster::site::free_address();
    let store = Some(StoreInfo { address, free_bytes: 1 << 30, ..StoreInfo::default() });
    let request = HeartBeatReq { store: store.clone(), ..HeartBeatReq::default() };
    let client = names.names();
    let beat = async || client.clone().heart_beat(request.clone()).await.ok();
    until("the name server starts", beat).await;
    names.kill();
    // Nobody waits for an object that no file refers to.
    fill_metadata(&names.data_dir, &[OBJECTS / 100 - 1]);
    names.begin();
    let reply = until("the name server restarts", beat).await;
    let identity = reply.into_inner().into_result().unwrap().identity;
    (names, RegisterReq { store, identity, highest: 1, ..RegisterReq::default() })
}

async fn send(
    names: &Server,
    part: &RegisterReq,
    listing: u64,
    is_last: bool,
) -> Result<RegisterRep, Code> {
    let store = part.store.clone().unwrap().address;
    let request = RegisterPartReq { part: Some(part.clone()), store, listing, is_last };
    let reply = names.names().register_part(request).await.unwrap().into_inner();
    reply.into_result().map_err(|error| error.code)
}

#[tokio::test]
async fn deletion_and_the_verdict_lost_wait_for_the_last_part() {
    let dir = tempfile::tempdir().unwrap();
    let (names, first) = leader(dir.path(), TIMERS).await;
    let replaced = send(&names, &first, 0, false).await.unwrap().listing;
    let RegisterRep { listing, admitted, .. } = send(&names, &first, 0, false).await.unwrap();
    assert!(admitted);
    assert_eq!(send(&names, &first, replaced, true).await, Err(Code::Stale));
    let store = first.store.clone().unwrap().address;
    assert_eq!(find(&names).await, Some((vec![store], 1)));
    let collect = async || {
        let mut admin = admin_client::AdminClient::new(names.channel());
        admin.collect(CollectReq {}).await.unwrap().into_inner().into_result()
    };
    assert!(collect().await.unwrap_err().message.contains("is still listing"));
    // The store repeats the last part if the reply is lost.
    for _ in 0..2 {
        send(&names, &first, listing, true).await.unwrap();
    }
    assert_eq!(find(&names).await, Some((Vec::new(), 0)));
    collect().await.unwrap();
}

#[tokio::test]
async fn unknown_store_is_admitted_only_with_its_last_part() {
    let dir = tempfile::tempdir().unwrap();
    let (names, first) = leader(dir.path(), TIMERS).await;
    let first = RegisterReq { identity: None, ..first };
    let RegisterRep { listing, admitted, .. } = send(&names, &first, 0, false).await.unwrap();
    assert!(!admitted && send(&names, &first, listing, true).await.unwrap().admitted);
}

#[tokio::test]
async fn store_whose_listing_stalls_leaves_although_it_sends_heartbeats() {
    let dir = tempfile::tempdir().unwrap();
    let (names, first) = leader(dir.path(), "repair=500ms").await;
    let listing = send(&names, &first, 0, false).await.unwrap().listing;
    until("the store is not registered", async || {
        let request = HeartBeatReq { store: first.store.clone(), ..HeartBeatReq::default() };
        let reply = names.names().heart_beat(request).await.unwrap().into_inner();
        (!reply.into_result().unwrap().registered).then_some(())
    })
    .await;
    assert_eq!(send(&names, &first, listing, true).await, Err(Code::Stale));
}

#[tokio::test]
async fn store_of_an_earlier_release_is_admitted_during_its_stream() {
    let dir = tempfile::tempdir().unwrap();
    let (names, first) = leader(dir.path(), TIMERS).await;
    let copy = |n| Copy { name: format!("9.1.{n}"), version: 1, len: 1, ..Copy::default() };
    let (parts, stream) = mpsc::channel(1);
    let store = first.store.clone().unwrap().address;
    parts.send(RegisterReq { copies: (0..4096).map(copy).collect(), ..first }).await.unwrap();
    let mut client = names.names();
    let call =
        client.register_files_and_tombstones(tokio_stream::wrappers::ReceiverStream::new(stream));
    let (reply, ()) = tokio::join!(call, async {
        let is_admitted = async || find(&names).await.filter(|(stores, _)| !stores.is_empty());
        assert_eq!(until("the store is admitted", is_admitted).await, (vec![store], 1));
        drop(parts);
    });
    reply.unwrap().into_inner().into_result().unwrap();
    assert_eq!(find(&names).await, Some((Vec::new(), 0)));
}
