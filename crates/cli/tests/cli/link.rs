//! A poor network link in front of a server, which counts the bytes that it carries.

use crate::world::{World, until};
use rand::{Rng, SeedableRng, rngs::StdRng};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

pub const MB: u64 = 1_000_000;

/// Data in which no two blocks are alike.
pub fn random(len: u64, seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; len as usize];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// A TCP proxy for the socket of a server.
pub struct Link {
    /// The option that makes a command use it.
    pub option: String,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// Bytes to the server, and from it.
    carried: [AtomicU64; 2],
    /// The bytes after which each connection drops.
    per_connection: AtomicU64,
    /// The counted bytes after which the link is down.
    total: AtomicU64,
    /// The counted bytes after which the link stalls, without dropping its connections.
    stall_after: AtomicU64,
    /// The directions of connections that are still being forwarded.
    open: AtomicU64,
}

impl Link {
    pub fn to(world: &World) -> Link {
        let (listener, socket) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), world.base_dir.join("s"));
        let option = format!("--server {}", listener.local_addr().unwrap());
        let link = Link { option, state: Arc::default() };
        link.limit(u64::MAX, u64::MAX);
        link.stall_after(u64::MAX);
        let state = link.state.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = UnixStream::connect(&socket) else { continue };
                near.set_nodelay(true).unwrap();
                let ends = Arc::new((near, far, AtomicU64::new(0)));
                state.open.fetch_add(2, SeqCst);
                for side in 0..2 {
                    let (ends, state) = (ends.clone(), state.clone());
                    std::thread::spawn(move || {
                        let (near, far, carried) = &*ends;
                        match side {
                            0 => state.copy(near, far, side, carried),
                            _ => state.copy(far, near, side, carried),
                        }
                        // The other direction may have closed them.
                        let _ = (near.shutdown(Shutdown::Write), far.shutdown(Shutdown::Both));
                        if side == 0 {
                            // Unread data would reset the connection, and a slow client would lose
                            // megabytes that have been counted. An error means that it has left.
                            let _ = io::copy(&mut &*near, &mut io::sink());
                        }
                        state.open.fetch_sub(1, SeqCst);
                    });
                }
            }
        });
        link
    }

    /// Drops each connection after `per_connection` bytes, and all after `total` counted bytes.
    pub fn limit(&self, per_connection: u64, total: u64) {
        self.state.per_connection.store(per_connection, SeqCst);
        self.state.total.store(total, SeqCst);
    }

    /// Stops forwarding after `total` counted bytes, until this is called with a higher limit.
    pub fn stall_after(&self, total: u64) {
        self.state.stall_after.store(total, SeqCst);
    }

    /// Waits until the limit of [`Link::stall_after`] is reached.
    pub fn until_stalled(&self) {
        until("the link stalls", || self.state.is_stalled());
    }

    /// Waits until all that a command has sent before its exit is counted.
    pub fn until_closed(&self) {
        until("all connections are closed", || self.state.open.load(SeqCst) == 0);
    }

    /// The bytes to the server and from it since the last call.
    pub fn take(&self) -> [u64; 2] {
        self.state.carried.each_ref().map(|bytes| bytes.swap(0, SeqCst))
    }

    /// Asserts that each direction has carried fewer bytes since the last count.
    #[track_caller]
    pub fn assert_below(&self, most: u64) {
        let carried = self.take();
        assert!(carried.iter().all(|bytes| *bytes < most), "{carried:?} bytes, limit {most}");
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.stall_after(u64::MAX);
    }
}

impl State {
    fn counted(&self) -> u64 {
        self.carried.iter().map(|bytes| bytes.load(SeqCst)).sum()
    }

    fn is_stalled(&self) -> bool {
        self.counted() >= self.stall_after.load(SeqCst)
    }

    fn copy(&self, mut from: impl Read, mut to: impl Write, side: usize, carried: &AtomicU64) {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(len @ 1..) = from.read(&mut bytes) {
            until("the link resumes", || !self.is_stalled());
            let is_up = carried.fetch_add(len as u64, SeqCst) < self.per_connection.load(SeqCst)
                && self.counted() < self.total.load(SeqCst);
            self.carried[side].fetch_add(len as u64, SeqCst);
            if !is_up || to.write_all(&bytes[..len]).is_err() {
                return;
            }
        }
    }
}

/// Starts a proxy for one connection, which calls `hook` before it forwards each request. Returns
/// the option that makes a command use it.
pub fn before_each_request(world: &World, mut hook: impl FnMut() + Send + 'static) -> String {
    /// The length of the HTTP/2 connection preface, and the type of the frame that starts a request.
    const PREFACE: u64 = 24;
    const HEADERS: u8 = 1;
    let path = world.base_dir.join("hooked");
    let listener = UnixListener::bind(&path).unwrap();
    let mut far = UnixStream::connect(world.base_dir.join("s")).unwrap();
    std::thread::spawn(move || -> io::Result<()> {
        let (mut near, _) = listener.accept()?;
        let (mut replies, mut client) = (far.try_clone()?, near.try_clone()?);
        std::thread::spawn(move || io::copy(&mut replies, &mut client));
        io::copy(&mut (&near).take(PREFACE), &mut far)?;
        loop {
            let mut header = [0; 9];
            near.read_exact(&mut header)?;
            if header[3] == HEADERS {
                hook();
            }
            far.write_all(&header)?;
            let len = u32::from_be_bytes([0, header[0], header[1], header[2]]);
            io::copy(&mut (&near).take(len.into()), &mut far)?;
        }
    });
    format!("--server unix:{}", path.display())
}
