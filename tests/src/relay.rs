//! A TCP relay whose connections a test can silence, like a proxy that has lost its server side.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// Forwards connections until the process ends.
pub struct Relay {
    address: SocketAddr,
    target: Arc<Mutex<SocketAddr>>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    accepted: AtomicU64,
    /// Connections with a lower number stay open and forward nothing.
    silent_below: AtomicU64,
}

impl Relay {
    /// Listens on a free loopback port, and forwards to `target`.
    pub fn to(target: SocketAddr) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("cannot listen");
        let (address, target) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(target)));
        let relay = Relay { address, target: target.clone(), counts: Arc::default() };
        let counts = relay.counts.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let number = counts.accepted.fetch_add(1, Ordering::SeqCst);
                let Ok(far) = TcpStream::connect(*target.lock().unwrap()) else { continue };
                for (from, to) in [(&near, &far), (&far, &near)] {
                    let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    let counts = counts.clone();
                    let is_silent = move || number < counts.silent_below.load(Ordering::SeqCst);
                    std::thread::spawn(move || forward(from, to, is_silent));
                }
            }
        });
        relay
    }

    /// The address to connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Silences the open connections. New ones work.
    pub fn silence(&self) {
        let accepted = self.counts.accepted.load(Ordering::SeqCst);
        self.counts.silent_below.store(accepted, Ordering::SeqCst);
    }

    /// Silences the open connections, and forwards new ones to `target`.
    pub fn redirect(&self, target: SocketAddr) {
        *self.target.lock().unwrap() = target;
        self.silence();
    }

    /// Silences new connections too, until the next [`silence`](Relay::silence).
    pub fn cut(&self) {
        self.counts.silent_below.store(u64::MAX, Ordering::SeqCst);
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, is_silent: impl Fn() -> bool) {
    let mut buffer = vec![0; 1 << 16];
    // Each of these fails only if the other side has closed its connection.
    let _ = to.set_nodelay(true);
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        if !is_silent() && to.write_all(&buffer[..len]).is_err() {
            break;
        }
    }
    if !is_silent() {
        let _ = to.shutdown(Shutdown::Both);
    }
}
