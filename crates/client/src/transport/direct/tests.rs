//! Tests of the direct connection against a scripted server.

use super::*;
use crate::transport::stream::tests::{Opened, serve};
use dfs_proto::v1::{AttrRep, GetAttrReq, MkdirReq, one_answer};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;

const DEADLINE: Duration = Duration::from_secs(20);

fn run(test: impl Future<Output = ()>) {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(DEADLINE, test).await }).expect("in time");
}

async fn start() -> (Arc<Direct>, UnboundedReceiver<Opened>) {
    let (address, opened) = serve().await;
    (Arc::new(Direct::new(&Address::Tcp(address), Threads::Many)), opened)
}

fn get_attr() -> Option<one_call::Request> {
    Some(one_call::Request::GetAttr(GetAttrReq::default()))
}

/// Sends a call on a thread that may send. Also returns whether it was written.
async fn send(direct: &Arc<Direct>, request: one_call::Request) -> Option<(PendingReply, bool)> {
    let direct = Arc::clone(direct);
    let sent = spawn_blocking(move || {
        let sent = Sent::default();
        let sending = || direct.send(|| Some(request), &sent, &[]);
        let answering = direct_send::allowed(sending)?;
        Some((answering.unwrap(), sent.is_set()))
    });
    sent.await.unwrap()
}

/// Answers the next call.
async fn answer(server: &mut Opened) {
    let id = server.next().await.id;
    server.answer(id, one_answer::Reply::GetAttr(AttrRep::default()));
}

/// An open direct connection.
async fn opened() -> (Arc<Direct>, Opened) {
    let (direct, mut opened) = start().await;
    let (answering, _) = send(&direct, get_attr().unwrap()).await.unwrap();
    let mut server = opened.recv().await.unwrap();
    answer(&mut server).await;
    answering.await.unwrap();
    (direct, server)
}

#[test]
fn direct_call_gets_its_reply_without_a_later_sender() {
    run(async {
        let (direct, mut server) = opened().await;
        let nobody = direct.send(get_attr, &Sent::default(), &[]);
        assert!(nobody.is_none(), "this thread may not send");
        let (one, sent) = send(&direct, get_attr().unwrap()).await.unwrap();
        assert!(sent);
        let (two, sent) = send(&direct, get_attr().unwrap()).await.unwrap();
        assert!(sent, "sent while the first is outstanding");
        answer(&mut server).await;
        answer(&mut server).await;
        assert!(one.await.is_ok() && two.await.is_ok());
    });
}

#[test]
fn direct_call_that_opens_the_stream_does_not_count_as_sent() {
    run(async {
        let (direct, mut opened) = start().await;
        let (answering, sent) = send(&direct, get_attr().unwrap()).await.unwrap();
        assert!(!sent);
        let mut server = opened.recv().await.unwrap();
        answer(&mut server).await;
        answering.await.unwrap();
        assert!(send(&direct, get_attr().unwrap()).await.unwrap().1);
    });
}

#[test]
fn direct_call_that_the_server_does_not_read_does_not_count_as_sent() {
    run(async {
        let (direct, mut server) = opened().await;
        let big = |len| {
            let name = vec![b'x'; len].into();
            one_call::Request::Mkdir(MkdirReq { name, ..MkdirReq::default() })
        };
        // More than the server's window.
        let (first, sent) = send(&direct, big(3 << 20)).await.unwrap();
        assert!(!sent);
        let (second, sent) = send(&direct, get_attr().unwrap()).await.unwrap();
        assert!(!sent, "it comes behind the first one");
        drop(first);
        assert_eq!(server.next().await.id, 2);
        answer(&mut server).await;
        second.await.unwrap();
    });
}

#[test]
fn direct_call_is_ordered_only_after_calls_of_the_same_stream() {
    /// Sends a call ordered after another one.
    async fn follow(direct: &Arc<Direct>, after: Option<&Sent>) -> (Option<PendingReply>, Sent) {
        let (direct, after) = (Arc::clone(direct), after.cloned());
        let sent = spawn_blocking(move || {
            let sent = Sent::default();
            let after: Vec<&Sent> = after.iter().collect();
            let sending = || direct.send(get_attr, &sent, &after);
            (direct_send::allowed(sending).map(Result::unwrap), sent)
        });
        sent.await.unwrap()
    }
    run(async {
        let (direct, mut server) = opened().await;
        let (first, of_first) = follow(&direct, None).await;
        let (second, _) = follow(&direct, Some(&of_first)).await;
        let (one, two) = (server.next().await, server.next().await);
        assert_eq!((one.after, two.after), (0, one.id));
        assert!(first.is_some() && second.is_some());
        let (other, _) = opened().await;
        assert!(
            follow(&other, Some(&of_first)).await.0.is_none(),
            "that call is on another stream"
        );
        assert!(follow(&direct, Some(&Sent::default())).await.0.is_none(), "it is not sent yet");
    });
}

#[test]
fn broken_direct_connection_fails_its_calls() {
    run(async {
        let (direct, server) = opened().await;
        let (answering, sent) = send(&direct, get_attr().unwrap()).await.unwrap();
        assert!(sent);
        drop(server);
        assert!(answering.await.is_err());
    });
}

#[test]
fn broken_direct_connection_is_reopened() {
    run(async {
        let (direct, mut opened) = start().await;
        for _ in 0..2 {
            let (answering, _) = send(&direct, get_attr().unwrap()).await.unwrap();
            let mut server = opened.recv().await.unwrap();
            server.next().await;
            drop(server);
            assert!(answering.await.is_err());
        }
        let (answering, _) = send(&direct, get_attr().unwrap()).await.unwrap();
        answer(&mut opened.recv().await.unwrap()).await;
        answering.await.unwrap();
    });
}

#[test]
fn direct_connection_can_be_dropped_inside_a_runtime() {
    run(async {
        let (direct, _server) = opened().await;
        drop(Arc::into_inner(direct).expect("nobody else has it"));
    });
}

#[test]
fn background_reader_yields_the_direct_connection_to_senders() {
    run(async {
        let (direct, mut server) = opened().await;
        let (waiting, _) = send(&direct, get_attr().unwrap()).await.unwrap();
        let first = server.next().await.id;
        for _ in 0..20 {
            direct.poll_replies_now();
            // The background thread may not have run yet.
            let (answering, sent) = loop {
                if let Some(sent) = send(&direct, get_attr().unwrap()).await {
                    break sent;
                }
            };
            assert!(sent);
            answer(&mut server).await;
            answering.await.unwrap();
        }
        server.answer(first, one_answer::Reply::GetAttr(AttrRep::default()));
        waiting.await.unwrap();
    });
}
