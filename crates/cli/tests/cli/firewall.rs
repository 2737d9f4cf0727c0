//! A TCP proxy in front of a file store, which treats clients differently from servers.

use std::fs;
use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// What happens to the connections of clients.
#[derive(Clone, Debug, Default)]
pub enum Rule {
    #[default]
    Pass,
    /// They get no reply.
    Drop,
    /// They are cut after this many bytes in one direction.
    CutAfter(u64),
    /// They lead to another address.
    Redirect(String),
}

/// The proxies of a cluster, which share one rule.
#[derive(Clone, Default)]
pub struct Firewall {
    /// The rule for clients, and the process IDs of the servers, which always pass.
    rule: Arc<Mutex<(Rule, Vec<u32>)>>,
    accepted: Arc<Mutex<Vec<TcpStream>>>,
}

impl Firewall {
    /// Changes the rule, and closes the connections that clients have.
    pub fn set(&self, rule: Rule, servers: Vec<u32>) {
        *self.rule.lock().unwrap() = (rule, servers.clone());
        for stream in self.accepted.lock().unwrap().drain(..) {
            if is_from(&stream, &servers).is_ok_and(|is_server| !is_server) {
                // It may be closed already.
                let _ = stream.shutdown(Shutdown::Both);
            }
        }
    }

    /// Starts a proxy for `target`, and returns its address.
    pub fn protect(&self, target: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, firewall) = (listener.local_addr().unwrap().to_string(), self.clone());
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (firewall, target) = (firewall.clone(), target.clone());
                thread::spawn(move || firewall.serve(stream, target));
            }
        });
        address
    }

    fn serve(&self, mut near: TcpStream, target: String) -> io::Result<()> {
        self.accepted.lock().unwrap().push(near.try_clone()?);
        let (rule, servers) = self.rule.lock().unwrap().clone();
        let (target, limit) = match rule {
            Rule::Pass => (target, u64::MAX),
            _ if is_from(&near, &servers)? => (target, u64::MAX),
            Rule::Drop => return io::copy(&mut near, &mut io::sink()).map(drop),
            Rule::CutAfter(bytes) => (target, bytes),
            Rule::Redirect(other) => (other, u64::MAX),
        };
        let far = TcpStream::connect(target)?;
        let (from, to) = (far.try_clone()?, near.try_clone()?);
        thread::spawn(move || forward(&from, &to, limit));
        forward(&near, &far, limit)
    }
}

fn forward(from: &TcpStream, mut to: &TcpStream, limit: u64) -> io::Result<()> {
    to.set_nodelay(true)?;
    let copied = io::copy(&mut from.take(limit), &mut to);
    to.shutdown(Shutdown::Both).and(from.shutdown(Shutdown::Both)).and(copied.map(drop))
}

/// Whether one of these processes has the other end of a loopback connection.
fn is_from(stream: &TcpStream, pids: &[u32]) -> io::Result<bool> {
    let ports = [stream.peer_addr()?, stream.local_addr()?].map(|at| format!(":{:04X}", at.port()));
    let table = fs::read_to_string("/proc/net/tcp")?;
    let mut rows = table.lines().map(|row| Vec::from_iter(row.split_whitespace()));
    let row = rows.find(|row| row[1].ends_with(&ports[0]) && row[2].ends_with(&ports[1]));
    let socket = format!("socket:[{}]", row.map_or("", |row| row[9]));
    let files = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten();
    Ok(files.flatten().flat_map(|file| fs::read_link(file.path())).any(|to| to == *socket))
}
