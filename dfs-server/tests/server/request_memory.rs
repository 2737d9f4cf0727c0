//! Many large gRPC requests at a server whose memory is capped.

use crate::harness::process::until_it_listens;
use crate::harness::program::{Program, at, header, root};
use crate::harness::{Client, run_within};
use crate::http_limits::{CappedServer, LIMIT};
use crate::secured::wire::{Outcome, Wire, methods};
use bytes::Bytes;
use dfs_core::Code;
use dfs_core::limits::{LOCK_WAIT_MEMORY, MESSAGE_MAX, REQUEST_MEMORY};
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use futures_util::future::join_all;
use futures_util::stream::{self, Stream, StreamExt};
use prost::Message;
use prost::encoding::bytes::encode;
use std::convert::Infallible;
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tower::ServiceExt;

/// A framed message of almost the largest size: an unknown field pads it.
fn largest(message: &impl Message) -> Bytes {
    let mut bytes = message.encode_to_vec();
    encode(1000, &vec![0; MESSAGE_MAX - bytes.len() - 8], &mut bytes);
    [&[0][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat().into()
}

/// Sends a body without copying it, and returns the first message of the reply.
async fn call<R: Message + Default>(
    channel: Channel,
    method: &str,
    body: impl Stream<Item = Bytes> + Send + 'static,
) -> R {
    let body = axum::body::Body::from_stream(body.map(Ok::<_, Infallible>));
    let request = axum::http::Request::post(format!("/dfs.v1.{method}"))
        .header("content-type", "application/grpc")
        .body(tonic::body::Body::new(body));
    let reply = channel.oneshot(request.unwrap()).await.unwrap().into_body();
    let reply = axum::body::to_bytes(axum::body::Body::new(reply), MESSAGE_MAX).await.unwrap();
    R::decode(reply.slice(5..)).unwrap()
}

#[test]
fn largest_requests_of_twice_the_memory_all_succeed() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let channel = until_it_listens(&server.running).await;
        let request = largest(&StatReq { user: root(), place: at("") });
        let stat = |_| call(channel.clone(), "Paths/Stat", stream::iter([request.clone()]));
        let replies: Vec<NodeRep> = join_all((0..128).map(stat)).await;
        assert!(replies.iter().all(|reply| reply.node.is_some()));
    });
}

#[test]
fn large_requests_that_wait_for_a_lock_do_not_block_its_holder() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let channel = until_it_listens(&server.running).await;
        let mut holder = Program::new(&server.running).await;
        holder.put("f", b"1").await;
        let store = |lock: &str| {
            let header = Some(StoreHeader { lock: lock.into(), ..header("f") });
            let request = largest(&StoreReq { header, end: true, ..StoreReq::default() });
            call::<NodeRep>(channel.clone(), "Paths/Store", stream::iter([request]))
        };
        let count = LOCK_WAIT_MEMORY / MESSAGE_MAX;
        let waiters: Vec<_> = (0..count).map(|_| store("")).collect();
        let mode = FetchMode::Write.into();
        let fetch = FetchReq { user: root(), place: at("f"), mode, ..FetchReq::default() };
        let mut fetched = holder.paths.fetch(fetch).await.unwrap().into_inner();
        let lock = fetched.message().await.unwrap().unwrap().lock.unwrap().token;
        let waiters = tokio::spawn(join_all(waiters));
        loop {
            let listed = holder.admin.grants(GrantsReq::default()).await.unwrap().into_inner();
            if listed.grants[0].waiters as usize == count {
                break;
            }
        }
        store(&lock).await.into_result().unwrap();
        assert_eq!(store("").await.into_result().unwrap_err().code, Code::Busy);
        let unlocked = holder.paths.unlock(UnlockFileReq { user: root(), lock }).await;
        unlocked.unwrap().into_inner().into_result().unwrap();
        assert!(waiters.await.unwrap().iter().all(|reply| reply.fail.is_none()));
    });
}

#[test]
fn full_budget_delays_neither_control_streams_nor_small_requests() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let channel = until_it_listens(&server.running).await;
        let request = largest(&StatReq { user: root(), place: at("") });
        let (mut senders, mut calls) = (Vec::new(), Vec::new());
        for _ in 0..REQUEST_MEMORY / MESSAGE_MAX {
            let (sender, pieces) = mpsc::channel(1);
            let body = tokio_stream::wrappers::ReceiverStream::new(pieces);
            calls.push(tokio::spawn(call::<NodeRep>(channel.clone(), "Paths/Stat", body)));
            // More than flow control lets through unless the server reads the message.
            for mib in 0..8 {
                sender.send(request.slice(mib << 20..(mib + 1) << 20)).await.unwrap();
            }
            senders.push(sender);
        }
        let mut mount = Client::connect(&server.running, 1).await;
        let mut control = mount.attach().await;
        let large = Forget { attrs: vec![1 << 62; 160_000], dirs: Vec::new() };
        control.say(from_client::Kind::Forget(large)).await;
        control.renew().await;
        assert_eq!(mount.create("f").await.fail, None);
        for sender in senders {
            sender.send(request.slice(8 << 20..)).await.unwrap();
        }
        assert!(join_all(calls).await.into_iter().all(|reply| reply.unwrap().node.is_some()));
    });
}

#[test]
fn largest_lists_of_empty_elements_are_refused_on_every_route() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let wire = Wire(until_it_listens(&server.running).await);
        let send = async |name: &str, request| {
            let method = methods().into_iter().find(|method| method.full_name() == name).unwrap();
            wire.call_within(LIMIT, &method, request).await
        };
        let list = |field: u8| [field << 3 | 2, 0].repeat(MESSAGE_MAX / 2 - 8);
        let reply = send("dfs.v1.Meta.LookupPath", list(3)).await;
        assert!(matches!(reply, Outcome::NoCall(status) if status.message().contains("fields")));
        // Call 1, a commit with empty extents. The stream ends without an answer.
        let mut commit = vec![8, 1];
        encode(23, &list(9), &mut commit);
        let reply = send("dfs.v1.Calls.Run", commit).await;
        assert!(matches!(reply, Outcome::Done(answer) if answer.encoded_len() == 0));
        assert_eq!(server.ask("GET /v1/status", "").await.status, 200);
    });
}
