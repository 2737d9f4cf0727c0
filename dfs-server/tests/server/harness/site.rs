//! A server that is reached over HTTP.

use super::Running;
use dfs_core::access::Credentials;
use dfs_server::api::http::{self, Http};
use dfs_server::metrics::Metrics;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// A server that is reached over HTTP.
pub struct Site {
    /// Where it listens.
    pub address: SocketAddr,
    /// The same server over gRPC.
    pub running: Running,
    /// The server stops accepting requests when this is dropped.
    _stop: watch::Sender<bool>,
    _dir: tempfile::TempDir,
}

/// An HTTP response.
pub struct Answer {
    /// The status code; 0 if there was no response.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body.
    pub body: Vec<u8>,
}

impl Answer {
    /// A header.
    pub fn header(&self, name: &str) -> Option<&str> {
        let lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.filter(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value).next()
    }

    /// The body as JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect(&self.head)
    }

    /// The error code in the body.
    pub fn code(&self) -> String {
        self.json()["error"]["code"].as_str().unwrap().to_owned()
    }
}

impl Site {
    /// Starts a server that runs every request as this user.
    pub async fn of(who: Credentials) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path()).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = watch::channel(false);
        let paths = running.paths.clone().unwrap();
        let http = Http::new(paths, Arc::new(Metrics::new()), who, stopped.clone());
        tokio::spawn(http::serve(listener, http.router(address), None, stopped));
        Site { address, running, _stop: stop, _dir: dir }
    }

    /// Sends a raw request and reads the response.
    pub async fn raw(&self, head: &str, body: &[u8]) -> Answer {
        answer(self.send(head, body).await).await
    }

    /// Sends a raw request and closes the sending side.
    pub async fn cut(&self, head: &str, body: &[u8]) {
        let mut conn = self.send(head, body).await;
        conn.shutdown().await.unwrap();
        answer(conn).await;
    }

    /// Sends a raw request without reading the response.
    pub async fn send(&self, head: &str, body: &[u8]) -> TcpStream {
        let mut conn = TcpStream::connect(self.address).await.unwrap();
        conn.write_all(head.replace('\n', "\r\n").as_bytes()).await.unwrap();
        conn.write_all(b"\r\n\r\n").await.unwrap();
        conn.write_all(body).await.unwrap();
        conn
    }

    /// Sends a request such as `GET /`, with extra headers, one per line.
    pub async fn with(&self, request: &str, headers: &str, body: &[u8]) -> Answer {
        let headers = if headers.is_empty() { String::new() } else { format!("\n{headers}") };
        let (address, len) = (self.address, body.len());
        let head = format!(
            "{request} HTTP/1.1\nHost: {address}\nConnection: close\nContent-Length: {len}{headers}"
        );
        self.raw(&head, body).await
    }

    /// Sends a request without extra headers or a body.
    pub async fn ask(&self, request: &str) -> Answer {
        self.with(request, "", b"").await
    }

    /// Stores a file.
    pub async fn put(&self, path: &str, bytes: &[u8]) -> Answer {
        self.with(&format!("PUT /v1/files/{path}"), "", bytes).await
    }
}

/// Reads a response until the server closes the connection. The status is 0 if nothing arrived.
pub async fn answer(mut conn: TcpStream) -> Answer {
    let mut bytes = Vec::new();
    conn.read_to_end(&mut bytes).await.unwrap();
    let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
        return Answer { status: 0, head: String::new(), body: bytes };
    };
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let body = bytes.split_off(end + 4);
    let body = if head.contains("chunked") { unchunked(&body) } else { body };
    Answer { status, head, body }
}

/// Decodes a chunked body.
fn unchunked(mut rest: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let end = rest.iter().position(|byte| *byte == b'\r').expect("a length");
        let len = usize::from_str_radix(str::from_utf8(&rest[..end]).unwrap(), 16).unwrap();
        if len == 0 {
            return bytes;
        }
        bytes.extend_from_slice(&rest[end + 2..][..len]);
        rest = &rest[end + 2 + len + 2..];
    }
}
