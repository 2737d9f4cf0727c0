//! The limits of a session at a server whose memory is capped, and the lists that show them.

use crate::harness::calls::code;
use crate::harness::process::until_it_listens;
use crate::harness::program::{Program, at, root};
use crate::harness::{Client, Control, Running, hello, run, run_within};
use crate::http_limits::{CappedServer, LIMIT};
use dfs_core::limits::{
    DESCRIPTION_MAX, GRANTS_PER_SESSION, LOCKS_PER_SESSION, MEMORY_PER_PROMISE, MESSAGE_MAX,
    TXN_PARTS, UPLOADS_PER_SESSION,
};
use dfs_core::page::{Page, PageRequest};
use dfs_core::{Code, Ino};
use dfs_proto::call::{Reply, Request};
use dfs_proto::v1::coherence_client::CoherenceClient;
use dfs_proto::v1::transactions_client::TransactionsClient;
use dfs_proto::v1::*;
use futures_util::future::join_all;
use prost::Message;
use std::collections::BTreeSet;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// A session with the longest description.
async fn mount(server: &Running) -> (Client, Control) {
    let mut client = Client::connect(server, 1).await;
    let description = "\u{10000}".repeat(DESCRIPTION_MAX);
    let request = EstablishReq { description, ..hello(([2; 16], [2; 16])) };
    client.rep = client.session.establish(request).await.unwrap().into_inner();
    let control = client.attach().await;
    (client, control)
}

/// Sends the requests in batches and renews the session between them. Returns the refusals.
async fn refusals<Q: Request, R: Reply>(
    client: &mut Client,
    control: &mut Control,
    requests: impl Iterator<Item = Q>,
    send: impl AsyncFn(CoherenceClient<Channel>, Q) -> Result<Response<R>, Status>,
) -> Vec<Code> {
    let (mut requests, mut refused) = (requests.peekable(), Vec::new());
    while requests.peek().is_some() {
        control.renew().await;
        let batch = requests.by_ref().take(128);
        let replies = join_all(batch.map(|q| send(client.coherence.clone(), client.ask(q)))).await;
        refused.extend(replies.into_iter().filter_map(|reply| code(reply.unwrap().get_ref())));
    }
    refused
}

#[test]
fn uploads_and_locks_reach_their_limits_and_all_locks_are_listed() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let (mut client, mut control) = mount(&server.running).await;
        let mut files = Vec::new();
        for n in 0..256 {
            control.renew().await;
            let created = client.create(&n.to_string()).await.into_result().unwrap();
            files.push((created.attr.unwrap().ino, created.grant.unwrap()));
        }
        let (ino, grant) = files[0];
        let upload =
            NewUploadReq { ino, grant: grant.id, fence: grant.fence, ..Default::default() };
        let uploads = std::iter::repeat_n(upload, UPLOADS_PER_SESSION);
        let send = async |mut c: CoherenceClient<Channel>, q| c.new_upload(q).await;
        let one_more = uploads.clone().take(1);
        assert_eq!(refusals(&mut client, &mut control, uploads, send).await, []);
        assert_eq!(refusals(&mut client, &mut control, one_more, send).await, [Code::Busy]);

        // A new lock may split another one, so it needs room for two.
        let held = LOCKS_PER_SESSION - 1;
        let locks = (0..=held).map(|n| {
            let (ino, start) = (files[n % files.len()].0, 2 * n as u64);
            LockReq { ino, start, end: start, exclusive: true, ..LockReq::default() }
        });
        let send = async |mut c: CoherenceClient<Channel>, q| c.lock(q).await;
        assert_eq!(refusals(&mut client, &mut control, locks, send).await, [Code::NoLocks]);

        let mut admin = Program::new(&server.running).await.admin;
        let (mut starts, mut page) = (Vec::new(), Some(Cursor::default()));
        while page.is_some() {
            let reply =
                admin.locks(LocksReq { page, ..LocksReq::default() }).await.unwrap().into_inner();
            assert!(reply.encoded_len() < MESSAGE_MAX / 8);
            starts.extend(reply.locks.iter().map(|info| info.lock.unwrap().start));
            page = reply.next;
        }
        assert_eq!(starts.len(), held);
        assert_eq!(BTreeSet::from_iter(starts).len(), held);
        let unpaged = admin.locks(LocksReq::default()).await.unwrap_err();
        assert!(unpaged.message().contains("request pages"), "{unpaged}");
        let listed = server.ask("GET /v1/locks", "").await.json();
        assert_eq!(listed.as_array().unwrap().len(), held);
    });
}

#[test]
#[ignore = "creates 262,145 files, which takes minutes"]
fn largest_transaction_succeeds_and_leases_reach_their_limit() {
    run_within(LIMIT * 6, async {
        let server = CappedServer::start().await;
        let channel = until_it_listens(&server.running).await;
        let names: Vec<String> = (0..=GRANTS_PER_SESSION).map(|n| n.to_string()).collect();
        for names in names.chunks(TXN_PARTS) {
            let what = Some(change::What::Store(NewContent::default()));
            let changes = names.iter().map(|n| Change { place: at(n), what: what.clone() });
            let changes = changes.collect();
            let request = TransactReq { user: root(), changes, end: true, ..Default::default() };
            let mut transactions = TransactionsClient::new(channel.clone());
            let reply = transactions.transact(tokio_stream::once(request)).await;
            reply.unwrap().into_inner().into_result().unwrap();
        }
        let mut program = Program::new(&server.running).await;
        let (mut inos, mut after) = (Vec::new(), Vec::new());
        while inos.len() < names.len() {
            let request = ListReq { user: root(), place: at(""), after, ..ListReq::default() };
            let page = program.paths.list(request).await.unwrap().into_inner();
            inos.extend(page.nodes.iter().map(|node| node.attr.as_ref().unwrap().ino));
            after = page.next;
        }
        let (mut client, mut control) = mount(&server.running).await;
        let leases = inos.iter().map(|&ino| AcquireReq { ino, ..AcquireReq::default() });
        let send = async |mut c: CoherenceClient<Channel>, q| c.acquire(q).await;
        assert_eq!(refusals(&mut client, &mut control, leases, send).await, [Code::NoLocks]);
        let listed = program.admin.sessions(SessionsReq::default()).await;
        let sessions = listed.unwrap().into_inner().sessions;
        let memory = dfs_core::memory::available(|path| std::fs::read_to_string(path).ok());
        assert!(sessions.iter().all(|session| session.promises <= memory / MEMORY_PER_PROMISE));
    });
}

/// Follows pages that have one key each, and compares them with the whole list.
fn assert_pages_add_up<T, K: PartialEq + std::fmt::Debug>(
    count: usize,
    fetch: impl Fn(PageRequest) -> Page<T>,
    key: impl Fn(&T) -> K,
) {
    let (mut paged, mut next) = (Vec::new(), Some((0, 0)));
    while let Some(start) = next {
        let page = fetch(PageRequest { start, max_bytes: 1 });
        assert_eq!(page.entries.len(), 1);
        paged.push(key(&page.entries[0]));
        next = page.next;
    }
    let all: Vec<K> = fetch(PageRequest::at((0, 0))).entries.iter().map(key).collect();
    assert_eq!((paged.len(), paged), (count, all));
}

#[test]
fn pages_of_sessions_grants_and_holders_omit_and_repeat_nothing() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path()).await;
        let mut program = Program::new(&running).await;
        let (mut inos, mut mounts) = (Vec::new(), Vec::new());
        for name in ["f", "g"] {
            inos.push(program.put(name, b"1").await.attr.unwrap().ino);
        }
        for n in 1..=3 {
            let mut client = Client::connect(&running, n).await;
            let control = client.attach().await;
            assert_eq!(client.lookup("f").await.fail, None);
            for &ino in &inos {
                assert_eq!(client.ask_code(AcquireReq { ino, ..Default::default() }).await, None);
            }
            mounts.push((client, control));
        }
        let server = running.server.as_ref().unwrap();
        assert_pages_add_up(3, |page| server.sessions.session_page(page), |session| session.sid);
        assert_pages_add_up(
            6,
            |page| server.lock_list.grant_page(page),
            |grant| (grant.ino, grant.sid),
        );
        let holders = |page| server.coherence.who_has(Ino(inos[0]), Ino::ROOT, page).unwrap().1;
        assert_pages_add_up(3, holders, |holder| holder.sid);
    });
}
