//! A TCP relay whose connections a test can silence, like a proxy that has lost its server side.

use crate::wait;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

const BUFFER_BYTES: usize = 1 << 16;
/// Reads that a delayed connection holds in each direction, before it stops reading.
const DELAYED_MAX: usize = 1024;
/// A client that answers the server's pings is never silent for this long.
const IDLE_MIN: Duration = Duration::from_secs(30);

/// Forwards connections until the process ends.
pub struct Relay {
    address: SocketAddr,
    target: Arc<Mutex<SocketAddr>>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    accepted: AtomicU64,
    ended_in_use: AtomicU64,
    /// Connections with a lower number stay open and forward nothing.
    silent_below: AtomicU64,
}

impl Relay {
    /// Listens on a free loopback port, and forwards to `target`.
    pub fn to(target: SocketAddr) -> Relay {
        Relay::delayed(target, Duration::ZERO)
    }

    /// The same, with a latency in each direction.
    pub fn delayed(target: SocketAddr, one_way: Duration) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("cannot listen");
        let (address, target) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(target)));
        let relay = Relay { address, target: target.clone(), counts: Arc::default() };
        let counts = relay.counts.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let number = counts.accepted.fetch_add(1, Ordering::SeqCst);
                let Ok(far) = TcpStream::connect(*target.lock().unwrap()) else { continue };
                for (from, to, is_from_client) in [(&near, &far, true), (&far, &near, false)] {
                    let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    let counts = counts.clone();
                    std::thread::spawn(move || {
                        let is_silent = || number < counts.silent_below.load(Ordering::SeqCst);
                        let mut last = Instant::now();
                        let pieces = delay(from, one_way).inspect(|_| last = Instant::now());
                        forward(pieces, to, is_silent);
                        let was_in_use = is_from_client && last.elapsed() < IDLE_MIN;
                        counts.ended_in_use.fetch_add(was_in_use.into(), Ordering::SeqCst);
                    });
                }
            }
        });
        relay
    }

    /// The address to connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The number of connections so far.
    pub fn accepted(&self) -> u64 {
        self.counts.accepted.load(Ordering::SeqCst)
    }

    /// The number of connections that have ended, except those that the client had left idle.
    pub fn ended_in_use(&self) -> u64 {
        self.counts.ended_in_use.load(Ordering::SeqCst)
    }

    /// Silences the open connections. New ones work.
    pub fn silence(&self) {
        self.counts.silent_below.store(self.accepted(), Ordering::SeqCst);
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

/// The data of a connection until its end, each piece `time` after its arrival.
fn delay(mut from: TcpStream, time: Duration) -> Box<dyn Iterator<Item = Vec<u8>>> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut pieces = std::iter::from_fn(move || {
        let len = from.read(&mut buffer).ok().filter(|len| *len > 0)?;
        Some(buffer[..len].to_vec())
    });
    if time.is_zero() {
        return Box::new(pieces);
    }
    let (send, arrived) = mpsc::sync_channel(DELAYED_MAX);
    std::thread::spawn(move || pieces.all(|piece| send.send((Instant::now(), piece)).is_ok()));
    Box::new(arrived.into_iter().map(move |(at, piece)| {
        wait::pause(time.saturating_sub(at.elapsed()));
        piece
    }))
}

fn forward(from: impl Iterator<Item = Vec<u8>>, mut to: TcpStream, is_silent: impl Fn() -> bool) {
    // Each of these fails only if the other side has closed its connection.
    let _ = to.set_nodelay(true);
    for piece in from {
        if !is_silent() && to.write_all(&piece).is_err() {
            break;
        }
    }
    if !is_silent() {
        let _ = to.shutdown(Shutdown::Both);
    }
}
