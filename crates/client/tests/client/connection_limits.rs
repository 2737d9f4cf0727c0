//! Tests of the limits that HTTP/2 sets for each connection.

use crate::fake::{Fake, Fate, ROOT, config, hard_mount, run};
use dfs_client::config::{Address, Dialer, Dialing, RetryPolicy, Wire};
use dfs_client::kernel::NoKernel;
use dfs_client::rpc::Rpc;
use dfs_client::transport::{Channels, connect_now};
use dfs_client::vfs::Vfs;
use dfs_core::Ino;
use dfs_core::access::Credentials;
use dfs_core::limits::{CALLS_PER_CONNECTION, STREAM_WINDOW};
use dfs_proto::v1::meta_client::MetaClient;
use dfs_proto::v1::{LockReq, LookupReq};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

const DIR: Ino = Ino(ROOT);
const DEADLINE: Duration = Duration::from_secs(60);
/// A GOAWAY frame with the error code ENHANCE_YOUR_CALM.
const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0b";

/// A proxy that can delay the frames of the server.
#[derive(Default)]
struct Proxy {
    is_paused: watch::Sender<bool>,
    connections: AtomicUsize,
    /// Connections with a lower number get a GOAWAY instead of their next frame.
    closed_below: AtomicUsize,
}

impl Proxy {
    async fn start(fake: &Fake) -> (Arc<Proxy>, Address) {
        let Address::Tcp(server) = fake.tcp().await else { panic!("not a TCP address") };
        let proxy = Arc::new(Proxy::default());
        let shared = proxy.clone();
        let dial = move || -> Dialing {
            let (proxy, server) = (shared.clone(), server.clone());
            Box::pin(async move {
                let (client, near) = tokio::io::duplex(1 << 20);
                tokio::spawn(proxy.forward(near, TcpStream::connect(server).await?));
                Ok(Box::new(client) as Box<dyn Wire>)
            })
        };
        (proxy, Address::Through(Dialer(Arc::new(dial))))
    }

    async fn forward(self: Arc<Self>, near: DuplexStream, far: TcpStream) -> io::Result<()> {
        let number = self.connections.fetch_add(1, SeqCst);
        far.set_nodelay(true)?;
        let ((mut requests, mut client), (replies, mut server)) =
            (tokio::io::split(near), far.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut requests, &mut server).await });
        let mut replies = tokio::io::BufReader::new(replies);
        loop {
            let mut frame = vec![0; 9];
            replies.read_exact(&mut frame).await?;
            frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
            replies.read_exact(&mut frame[9..]).await?;
            self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await.unwrap();
            if number < self.closed_below.load(SeqCst) {
                return client.write_all(GOAWAY).await;
            }
            client.write_all(&frame).await?;
        }
    }

    /// Cancels about `count` calls while their replies are in transit.
    async fn cancel_calls(&self, fake: &Fake, channel: Channel, count: usize) {
        const BATCH: usize = 200;
        let lookup = || {
            let mut meta = MetaClient::new(channel.clone());
            async move { meta.lookup(LookupReq::default()).await }
        };
        lookup().await.unwrap();
        for _ in 0..count / BATCH {
            fake.with(|s| s.calls.clear());
            self.is_paused.send_replace(true);
            let mut cancelled = JoinSet::from_iter((0..BATCH).map(|_| lookup()));
            fake.until("the calls are answered", |s| s.calls.len() == BATCH).await;
            cancelled.shutdown().await;
            let bystander = tokio::spawn(lookup());
            fake.until("the next call is answered", |s| s.calls.len() > BATCH).await;
            self.is_paused.send_replace(false);
            bystander.await.unwrap().unwrap();
        }
        assert_eq!(self.connections.load(SeqCst), 1);
    }
}

async fn count_entries(rpc: &Rpc) -> usize {
    let (mut pages, mut count) = (rpc.read_dir(&Credentials::root(), DIR, 0, false), 0);
    while let Some(page) = timeout(DEADLINE, pages.next()).await.expect("a stall").unwrap() {
        count += page.entries.len();
    }
    count
}

/// The late replies count as stream errors and, from about 4,400 on, as a flood of small frames.
#[test]
fn regression_cancelled_calls_do_not_close_the_connection_of_a_mount() {
    run(async {
        let fake = Fake::new();
        let (proxy, address) = Proxy::start(&fake).await;
        proxy.cancel_calls(&fake, Channels::new(&address).unwrap().names().clone(), 5000).await;
    });
}

#[test]
fn regression_cancelled_calls_do_not_close_the_connection_of_the_path_client() {
    run(async {
        let fake = Fake::new();
        let (proxy, address) = Proxy::start(&fake).await;
        let channel = connect_now(Endpoint::from_static("http://dfs"), address, DEADLINE).await;
        proxy.cancel_calls(&fake, channel.unwrap(), 2000).await;
    });
}

#[test]
fn regression_change_whose_reply_is_lost_to_a_goaway_takes_effect_once() {
    run(async {
        let (fake, dir) = (Fake::new(), tempfile::tempdir().unwrap());
        let (proxy, address) = Proxy::start(&fake).await;
        let config = config(address, dir.path().join("cache"), RetryPolicy::Hard);
        let vfs = Vfs::start(config, Arc::new(NoKernel), Handle::current()).await.unwrap();
        let root = Credentials::root();
        vfs.mkdir(&root, DIR, b"first", 0o755.into()).await.unwrap();
        proxy.is_paused.send_replace(true);
        let goaway = async {
            fake.until("the directory is created", |s| s.done == 2).await;
            proxy.closed_below.store(proxy.connections.load(SeqCst), SeqCst);
            proxy.is_paused.send_replace(false);
        };
        let (made, ()) = tokio::join!(vfs.mkdir(&root, DIR, b"second", 0o755.into()), goaway);
        made.unwrap();
        assert_eq!((fake.ops("mkdir"), fake.with(|s| s.done)), (vec![1, 2, 2], 2));
    });
}

#[test]
fn regression_unread_listings_do_not_stall_other_calls() {
    run(async {
        let (fake, (vfs, _kernel, _dir)) = hard_mount().await;
        let (rpc, count) = (&vfs.client().rpc, u64::from(STREAM_WINDOW) / 200);
        let entry = |number| (format!("{number:0250}").into_bytes(), 10 + number);
        fake.with(|s| s.names = (0..count).map(entry).collect());
        let mut unread = Vec::new();
        for _ in 0..4 {
            let mut pages = rpc.read_dir(&Credentials::root(), DIR, 0, false);
            timeout(DEADLINE, pages.next()).await.expect("a stall").unwrap();
            unread.push(pages);
        }
        assert_eq!(count_entries(rpc).await, count as usize);
    });
}

#[test]
fn regression_lock_waiters_do_not_use_up_the_streams_of_a_mount() {
    run(async {
        let (fake, (vfs, _kernel, _dir)) = hard_mount().await;
        let (rpc, count) = (&vfs.client().rpc, CALLS_PER_CONNECTION as usize + 10);
        let mut waiters = JoinSet::new();
        for owner in 0..count as u64 {
            fake.fate("lock", Fate::Hang);
            let (rpc, request) = (rpc.clone(), LockReq { owner, wait: true, ..LockReq::default() });
            waiters.spawn(async move { rpc.call(&Credentials::root(), request).await });
        }
        fake.until("all requests wait at the server", |s| s.lock_calls.len() == count).await;
        assert_eq!(count_entries(rpc).await, 0);
    });
}
