//! A TCP relay to PostgreSQL that records requests and can break a connection at a chosen one.

use parking_lot::Mutex;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// What becomes of the next request that contains [`MARK`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Request,
    Reply,
    /// The connection stays open, and passes nothing on from this request on.
    Silence,
}

/// The name of a number, which is a parameter of the commit that sets it.
pub const MARK: &str = "lose this";

#[derive(Default)]
pub struct Relay {
    port: u16,
    pub requests: AtomicU64,
    pub loss: Mutex<Option<Loss>>,
    sent: Mutex<String>,
}

impl Relay {
    pub fn to(server: u16) -> Arc<Relay> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let relay = Arc::new(Relay { port, ..Relay::default() });
        let shared = relay.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (relay, server) = (shared.clone(), TcpStream::connect(("127.0.0.1", server)));
                std::thread::spawn(move || relay.carry(&client, &server.unwrap()));
            }
        });
        relay
    }

    pub fn url(&self) -> String {
        format!("postgresql://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// How often clients have sent this text.
    pub fn count(&self, text: &str) -> usize {
        self.sent.lock().matches(text).count()
    }

    fn carry(&self, client: &TcpStream, server: &TcpStream) {
        let drops_reply = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| pump(server, client, |_| !drops_reply.load(Ordering::SeqCst)));
            pump(client, server, |request| {
                let text = String::from_utf8_lossy(request);
                self.requests.fetch_add(1, Ordering::Relaxed);
                self.sent.lock().push_str(&text);
                let loss = self.loss.lock().take_if(|_| text.contains(MARK));
                drops_reply.fetch_or(loss == Some(Loss::Reply), Ordering::SeqCst);
                if loss == Some(Loss::Silence) {
                    // Until the client gives up.
                    let _ = std::io::copy(&mut &*client, &mut std::io::sink());
                }
                loss.is_none_or(|loss| loss == Loss::Reply)
            });
        });
    }
}

/// Forwards bytes for as long as `passes` agrees, then closes both connections.
fn pump(mut from: &TcpStream, mut to: &TcpStream, passes: impl Fn(&[u8]) -> bool) {
    let mut buffer = vec![0; 1 << 16];
    to.set_nodelay(true).unwrap();
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        if !passes(&buffer[..len]) || to.write_all(&buffer[..len]).is_err() {
            break;
        }
    }
    // The other direction may have closed them already.
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
