//! A proxy in front of the S3 server that can answer in its place, or lose its replies.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Forward,
    /// Requests take effect, and their connections are closed instead of a reply.
    LoseReplies,
    /// Requests that contain this text are lost with their connections.
    LoseRequests(&'static str),
    /// Requests get this status and error code.
    Refuse(u16, &'static str),
}

pub struct Gateway {
    pub address: SocketAddr,
    mode: Arc<Mutex<Mode>>,
}

impl Gateway {
    pub fn to(target: SocketAddr) -> Gateway {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, mode) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Mode::Forward)));
        let shared = mode.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let mode = shared.clone();
                // A connection ends with an error of either side.
                std::thread::spawn(move || serve(near, target, mode));
            }
        });
        Gateway { address, mode }
    }

    pub fn set(&self, mode: Mode) {
        *self.mode.lock().unwrap() = mode;
    }
}

fn serve(mut near: TcpStream, target: SocketAddr, mode: Arc<Mutex<Mode>>) -> io::Result<()> {
    let first = *mode.lock().unwrap();
    if let Mode::Refuse(status, code) = first {
        let body = format!("<Error><Code>{code}</Code><Message>by the test</Message></Error>");
        near.peek(&mut [0])?;
        let head =
            format!("HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: {}", body.len());
        write!(near, "{head}\r\n\r\n{body}")?;
        return io::copy(&mut near, &mut io::sink()).map(drop);
    }
    let far = TcpStream::connect(target)?;
    let (from, to, of_replies) = (far.try_clone()?, near.try_clone()?, mode.clone());
    let passes_reply = move |_: &[u8]| {
        matches!(*of_replies.lock().unwrap(), Mode::Forward | Mode::LoseRequests(_))
    };
    std::thread::spawn(move || forward(from, to, passes_reply));
    forward(near, far, |bytes| match *mode.lock().unwrap() {
        Mode::Forward | Mode::LoseReplies => true,
        Mode::LoseRequests(text) => !String::from_utf8_lossy(bytes).contains(text),
        Mode::Refuse(..) => false,
    })
}

fn forward(
    mut from: TcpStream,
    mut to: TcpStream,
    passes: impl Fn(&[u8]) -> bool,
) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 18];
    to.set_nodelay(true)?;
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        if !passes(&buffer[..len]) || to.write_all(&buffer[..len]).is_err() {
            break;
        }
    }
    to.shutdown(Shutdown::Both)
}
