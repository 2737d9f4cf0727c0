//! The documented limits of a request, at a server whose memory is capped.

use crate::harness::process::{Process, until_it_listens};
use crate::harness::program::{Program, at, header, pieces, root};
use crate::harness::site::{Answer, answer};
use crate::harness::{Running, run_within};
use crate::secured::wire::{Outcome, Wire, methods};
use dfs_core::limits::{GLOB_MAX, MESSAGE_MAX, PATH_COMPONENTS, TXN_PARTS, XATTR_VALUE_MAX};
use dfs_proto::call::Reply;
use dfs_proto::v1::transactions_client::TransactionsClient;
use dfs_proto::v1::{Change, TransactReq, Xattr, change};
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tonic::Code;

/// Unoptimized code parses hundreds of megabytes here.
pub const LIMIT: Duration = Duration::from_secs(600);
const MEMORY: u64 = 1 << 30;
const DOCUMENT_MAX: usize = 64 << 20;

/// A server process with capped memory.
pub struct CappedServer {
    _process: Process,
    pub running: Running,
    http: SocketAddr,
    _dir: tempfile::TempDir,
}

impl CappedServer {
    pub async fn start() -> CappedServer {
        let (dir, http) = (tempfile::tempdir().unwrap(), dfs_fixtures::free_address());
        let args = vec![format!("--http-listen={http}"), "--http-user=root".into()];
        let (process, running) = Process::start_capped(&dir.path().join("data"), MEMORY, args);
        until_it_listens(&running).await;
        CappedServer { _process: process, running, http, _dir: dir }
    }

    pub async fn ask(&self, request: &str, body: &str) -> Answer {
        let (host, len) = (self.http, body.len());
        let head = format!(
            "{request} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n"
        );
        let mut conn = TcpStream::connect(host).await.unwrap();
        conn.write_all(head.as_bytes()).await.unwrap();
        conn.write_all(body.as_bytes()).await.unwrap();
        answer(conn).await
    }

    async fn transact(&self, document: &str) -> Answer {
        self.ask("POST /v1/transactions", document).await
    }
}

/// The longest document in which `unit` is repeated.
fn filled(head: &str, unit: &str, tail: &str) -> String {
    let count = (DOCUMENT_MAX - head.len() - tail.len()) / unit.len();
    [head, &unit.repeat(count), tail].concat()
}

#[test]
fn invalid_documents_of_the_largest_size_are_refused() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let deep = format!("\"{}\",", "a/".repeat(PATH_COMPONENTS));
        for (head, unit, tail) in [
            (r#"{"changes":[{"x":["#, "[[[[0]]]],", "0]}]}"),
            (r#"{"changes":[{"text":["#, "[],", r#"0],"do":"store"}]}"#),
            (r#"{"changes":["#, r#"{"do":"remove","path":""},"#, "0]}"),
            (r#"{"reads":["#, "\"\",", "\"\"]}"),
            (r#"{"reads":[""#, "a/", "\"]}"),
            (r#"{"reads":["#, &deep, "\"\"]}"),
        ] {
            let refused = server.transact(&filled(head, unit, tail)).await;
            assert_eq!(refused.status, 400, "{head}{unit:.30}");
        }
    });
}

#[test]
fn largest_documents_and_reads_succeed_concurrently() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let store = filled(r#"{"changes":[{"do":"store","path":"f","text":""#, "a", "\"}]}");
        let stored = join_all((0..8).map(|_| server.transact(&store))).await;
        assert!(stored.iter().all(|answer| answer.status == 200));
        // JSON takes six bytes for each of these zeros.
        let mut program = Program::new(&server.running).await;
        program.store(pieces(header("zeros"), b"", DOCUMENT_MAX as u64)).await.unwrap();
        let read = server.transact(r#"{"reads":["zeros"]}"#).await;
        assert!(read.status == 200 && read.body.len() > 6 * DOCUMENT_MAX);
        assert_eq!(server.transact(r#"{"reads":["f","zeros"]}"#).await.status, 413);
    });
}

#[test]
fn longest_transaction_path_and_pattern_are_accepted() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let document = |conditions: usize| {
            let all = vec![r#"{"path":"","exists":true}"#; conditions].join(",");
            format!(
                r#"{{"conditions":[{all}],"changes":[{{"do":"store","path":"f","text":"a"}}]}}"#
            )
        };
        assert_eq!(server.transact(&document(TXN_PARTS - 1)).await.status, 200);
        assert_eq!(server.transact(&document(TXN_PARTS)).await.code(), "ArgumentsTooLong");
        let stat = |names| format!("GET /v1/stat/{}", "a/".repeat(names));
        assert_eq!(server.ask(&stat(PATH_COMPONENTS), "").await.code(), "NotFound");
        assert_eq!(server.ask(&stat(PATH_COMPONENTS + 1), "").await.code(), "NameTooLong");
        let list = |len| format!("GET /v1/list/?glob={}", "%3F".repeat(len));
        assert_eq!(server.ask(&list(GLOB_MAX), "").await.status, 200);
        assert_eq!(server.ask(&list(GLOB_MAX + 1), "").await.status, 400);
    });
}

#[test]
fn endless_grpc_transaction_is_refused() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let xattr = Xattr { name: "user.a".into(), value: vec![0; XATTR_VALUE_MAX].into() };
        let change = Change { place: at(""), what: Some(change::What::SetXattr(xattr)) };
        let request =
            TransactReq { user: root(), changes: vec![change; 100], ..Default::default() };
        let mut client = TransactionsClient::new(until_it_listens(&server.running).await);
        let reply = client.transact(tokio_stream::iter(std::iter::repeat(request))).await;
        let refused = reply.unwrap().into_inner().into_result().unwrap_err();
        assert_eq!(refused.code, dfs_core::Code::ArgumentsTooLong);
    });
}

#[test]
fn largest_messages_of_empty_elements_leave_the_server_running() {
    run_within(LIMIT, async {
        let server = CappedServer::start().await;
        let wire = Wire(until_it_listens(&server.running).await);
        let mut tried = 0;
        for method in methods() {
            let input = method.input();
            let lists = input.fields().filter(|f| f.is_list() && f.kind().as_message().is_some());
            for field in lists.filter(|field| field.number() < 16) {
                let request = [(field.number() as u8) << 3 | 2, 0].repeat(MESSAGE_MAX / 2);
                let reply = wire.call_within(LIMIT, &method, request).await;
                let is_lost = |code| [Code::Unavailable, Code::Unknown].contains(&code);
                let is_alive = !matches!(&reply, Outcome::NoCall(status) if is_lost(status.code()));
                assert!(is_alive, "{}: {reply:?}", field.full_name());
                tried += 1;
            }
        }
        assert!(tried >= 5);
        assert_eq!(server.ask("GET /v1/status", "").await.status, 200);
    });
}
