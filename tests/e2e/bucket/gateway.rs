//! A proxy in front of the S3 server that can answer in its place, or lose its replies.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Forward,
    /// Requests take effect, and their connections are closed instead of a reply.
    LoseReplies,
    /// Requests that contain this text are lost with their connections.
    LoseRequests(&'static str),
    /// Requests that contain this text wait for another mode.
    HoldRequests(&'static str),
    /// Requests that contain this text get `AccessDenied`.
    DenyRequests(&'static str),
    /// Requests get this status and error code.
    Refuse(u16, &'static str),
}

pub struct Gateway {
    pub address: SocketAddr,
    mode: Arc<Mutex<Mode>>,
    link: Link,
}

/// The rate in bytes per second that all connections share, and the time until which it is used.
#[derive(Clone, Default)]
struct Link(Arc<Mutex<Option<(u32, Instant)>>>);

impl Link {
    fn transmit(&self, bytes: usize) {
        let due = self.0.lock().unwrap().as_mut().map(|(rate, used_until)| {
            *used_until =
                Instant::now().max(*used_until) + Duration::from_secs(bytes as u64) / *rate;
            *used_until
        });
        if let Some(due) = due {
            dfs_tests::wait::pause(due.saturating_duration_since(Instant::now()));
        }
    }

    /// A limited link takes small turns, so that each connection makes steady progress.
    fn turn(&self) -> usize {
        if self.0.lock().unwrap().is_some() { 1 << 14 } else { 1 << 18 }
    }
}

impl Gateway {
    pub fn to(target: SocketAddr) -> Gateway {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, mode) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Mode::Forward)));
        let link = Link::default();
        let shared = (mode.clone(), link.clone());
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (mode, link) = shared.clone();
                // A connection ends with an error of either side.
                std::thread::spawn(move || serve(near, target, mode, link));
            }
        });
        Gateway { address, mode, link }
    }

    /// Limits the sum of both directions for new connections.
    pub fn limit_rate(&self, bytes_per_second: u32) {
        *self.link.0.lock().unwrap() = Some((bytes_per_second, Instant::now()));
    }

    pub fn set(&self, mode: Mode) {
        *self.mode.lock().unwrap() = mode;
    }
}

fn serve(
    near: TcpStream,
    target: SocketAddr,
    mode: Arc<Mutex<Mode>>,
    link: Link,
) -> io::Result<()> {
    let first = *mode.lock().unwrap();
    if let Mode::Refuse(status, code) = first {
        near.peek(&mut [0])?;
        return refuse(&near, status, code);
    }
    let far = TcpStream::connect(target)?;
    let (from, to, of_replies) = (far.try_clone()?, near.try_clone()?, mode.clone());
    let passes_reply = move |_: &[u8]| {
        !matches!(*of_replies.lock().unwrap(), Mode::LoseReplies | Mode::Refuse(..))
    };
    let downlink = link.clone();
    std::thread::spawn(move || forward(from, to, &downlink, passes_reply));
    forward(near.try_clone()?, far, &link, |bytes| {
        let (has, now) =
            (|text| String::from_utf8_lossy(bytes).contains(text), || *mode.lock().unwrap());
        while matches!(now(), Mode::HoldRequests(text) if has(text)) {
            dfs_tests::wait::pause(Duration::from_millis(20));
        }
        match now() {
            Mode::LoseRequests(text) => !has(text),
            Mode::DenyRequests(text) if has(text) => {
                // The connection ends in any case.
                let _ = refuse(&near, 403, "AccessDenied");
                false
            }
            Mode::Refuse(..) => false,
            _ => true,
        }
    })
}

fn refuse(mut near: &TcpStream, status: u16, code: &str) -> io::Result<()> {
    let body = format!("<Error><Code>{code}</Code><Message>by the test</Message></Error>");
    let head =
        format!("HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: {}", body.len());
    write!(near, "{head}\r\n\r\n{body}")?;
    io::copy(&mut near, &mut io::sink()).map(drop)
}

fn forward(
    mut from: TcpStream,
    mut to: TcpStream,
    link: &Link,
    passes: impl Fn(&[u8]) -> bool,
) -> io::Result<()> {
    let mut buffer = vec![0; link.turn()];
    to.set_nodelay(true)?;
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        link.transmit(len);
        if !passes(&buffer[..len]) || to.write_all(&buffer[..len]).is_err() {
            break;
        }
    }
    to.shutdown(Shutdown::Both)
}
