//! A client is killed with many replies outstanding (`docs/internals/design/delegated-directories.md`).

use crate::harness::process::{Process, until_it_listens};
use crate::harness::{Client, DEADLINE, Running, run};
use dfs_proto::v1::*;
use std::path::PathBuf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::oneshot;

/// More than the server reads at a time, and less than the stream's window. The test uses the Unix
/// socket, because TCP discards unsent data when a process dies with unread replies.
const CALLS: u64 = 2_000;
const LAST: &[u8] = b"the-last-one";

/// A proxy. After `hold`, it buffers the client's bytes until `LAST`, sends them to the server in
/// one piece, and disconnects immediately.
async fn dies_while_sending(client: TcpListener, socket: PathBuf, hold: oneshot::Receiver<()>) {
    let (client, _) = client.accept().await.unwrap();
    let (mut from_client, mut to_client) = client.into_split();
    let (from_server, mut to_server) = UnixStream::connect(socket).await.unwrap().into_split();
    let answers = tokio::spawn(async move {
        let mut from_server = from_server;
        // The copy ends when this task is aborted or the server exits.
        let _ = tokio::io::copy(&mut from_server, &mut to_client).await;
    });
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_server) => panic!("the client went away"),
        held = hold => held.unwrap(),
    }
    let bytes = last_bytes(&mut from_client).await;
    answers.abort();
    let _ = answers.await;
    to_server.write_all(&bytes).await.unwrap();
}

async fn last_bytes(from_client: &mut OwnedReadHalf) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !bytes.windows(LAST.len()).any(|part| part == LAST) {
        assert_ne!(from_client.read_buf(&mut bytes).await.unwrap(), 0, "the client went away");
    }
    bytes
}

#[test]
fn all_requests_sent_by_a_killed_client_are_executed() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let (_process, server) = Process::start_at(&dir.path().join("data"), Some(&socket));
        until_it_listens(&server).await;
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let through = Running::at(format!("http://{}", proxy.local_addr().unwrap()));
        let (hold, held) = oneshot::channel();
        let dying = tokio::spawn(dies_while_sending(proxy, socket, held));
        let mut a = Client::connect(&through, 1).await;
        let (calls, queue) = tokio::sync::mpsc::unbounded_channel();
        let queue = tokio_stream::wrappers::UnboundedReceiverStream::new(queue);
        let mut answers = a.calls().run(queue).await.unwrap().into_inner();
        let ask = |id, request| {
            calls.send(OneCall { id, after: 0, depends_from: 0, request: Some(request) }).unwrap()
        };
        let lookup = |a: &mut Client, name: String| {
            let name = name.into();
            one_call::Request::Lookup(a.ask(LookupReq { dir: 1, name, ..Default::default() }))
        };
        ask(0, lookup(&mut a, "first".into()));
        answers.message().await.unwrap().expect("the stream works");
        hold.send(()).unwrap();
        for id in 1..CALLS {
            ask(id, lookup(&mut a, format!("{id:0>200}")));
        }
        let name = LAST.to_vec().into();
        let mkdir = a.ask(MkdirReq { dir: 1, name, mode: 0o755, ..Default::default() });
        ask(CALLS, one_call::Request::Mkdir(mkdir));
        dying.await.unwrap();
        let mut b = Client::connect(&server, 2).await;
        let mut control = b.attach().await;
        let executed = async {
            while b.lookup("the-last-one").await.attr.is_none() {
                // This acknowledges the invalidation, if the missing name was promised.
                control.renew().await;
            }
        };
        tokio::time::timeout(DEADLINE, executed).await.expect("the last request is executed");
    });
}
