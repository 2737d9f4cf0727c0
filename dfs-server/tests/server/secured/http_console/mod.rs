//! The HTTP routes that the web console uses, and their permissions.

mod archive;
mod history;
mod people;
mod proxy;
mod sign_in;

use super::site::Site;
use crate::harness::site::{Answer, answer};
use serde_json::{Value, json};
use std::net::SocketAddr;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// An HTTP client.
#[derive(Clone)]
struct Client {
    address: SocketAddr,
    host: String,
    /// Empty for an unauthenticated client.
    token: String,
}

impl Client {
    /// Starts a server with authentication. The client has the operator's token.
    async fn start(args: &[&str]) -> (Site, Client) {
        let address = dfs_fixtures::free_address();
        let listen = format!("--http-listen={address}");
        let site = Site::start_with(&[&[listen.as_str()], args].concat()).await;
        let token = site.link().split_once("?token=").unwrap().1.to_owned();
        (site, Client { address, host: address.to_string(), token })
    }

    /// A client with a new token that has these rights.
    async fn user(&self, mut rights: Value) -> Client {
        rights["token"] = true.into();
        let created = self.expect(201, "POST /v1/auth/members", &rights.to_string()).await.json();
        Client { token: created["token"].as_str().unwrap().into(), ..self.clone() }
    }

    /// Creates `/home` for everyone, and returns the clients of `root`, `daemon` and `bin`.
    async fn users(&self) -> [Client; 3] {
        let root = self.user(json!({"user": "root"})).await;
        root.change(json!([{"do": "mkdir", "path": "home", "mode": "0777"}])).await;
        [root, self.user(json!({"user": "daemon"})).await, self.user(json!({"user": "bin"})).await]
    }

    fn anonymous(&self) -> Client {
        Client { token: String::new(), ..self.clone() }
    }

    async fn send(&self, line: &str, headers: &[&str], body: &str) -> Answer {
        let mut head = format!("{line} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n", self.host);
        if !self.token.is_empty() {
            head += &format!("Authorization: Bearer {}\r\n", self.token);
        }
        head.extend(headers.iter().flat_map(|header| [*header, "\r\n"]));
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        let mut conn = TcpStream::connect(self.address).await.unwrap();
        conn.write_all(request.as_bytes()).await.unwrap();
        answer(conn).await
    }

    async fn expect(&self, status: u16, line: &str, body: &str) -> Answer {
        let reply = self.send(line, &[], body).await;
        assert_eq!(reply.status, status, "{line} {body}: {}", String::from_utf8_lossy(&reply.body));
        reply
    }

    async fn get(&self, path: &str) -> Value {
        self.expect(200, &format!("GET {path}"), "").await.json()
    }

    async fn read(&self, path: &str) -> Vec<u8> {
        self.expect(200, &format!("GET /v1/files/{path}"), "").await.body
    }

    async fn change(&self, changes: Value) {
        self.expect(200, "POST /v1/transactions", &json!({ "changes": changes }).to_string()).await;
    }

    async fn restore(&self, status: u16, request: Value) -> Value {
        self.expect(status, "POST /v1/restore", &request.to_string()).await.json()
    }
}

/// One text field of each object in a list.
fn column<'a>(list: &'a Value, key: &str) -> Vec<&'a str> {
    list.as_array().unwrap().iter().map(|row| row[key].as_str().unwrap()).collect()
}

fn message(reply: &Answer) -> String {
    reply.json()["error"]["message"].as_str().unwrap().into()
}
