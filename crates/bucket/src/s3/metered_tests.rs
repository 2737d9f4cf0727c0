//! Bodies on real connections: resumption and the rate limit.

use super::*;
use crate::{Bucket, RateLimit};
use parking_lot::Mutex;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// A server with one value, which closes each connection after `cut` bytes of it.
#[derive(Default)]
struct Storage {
    value: Vec<u8>,
    cut: usize,
    version: usize,
    /// Replaces the value after the next download.
    next: Option<Vec<u8>>,
    bytes_sent: usize,
}

impl Storage {
    fn start(self) -> (Arc<Mutex<Storage>>, Bucket) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let storage = Arc::new(Mutex::new(self));
        let shared = storage.clone();
        std::thread::spawn(move || {
            // An error shows in the client's result.
            listener.incoming().flatten().for_each(|socket| drop(shared.lock().serve(socket)));
        });
        // A proxy that excludes the endpoint overrides the proxies of the environment.
        let options = client_options().with_proxy_url(&endpoint).with_proxy_excludes("127.0.0.1");
        let builder = AmazonS3Builder::new().with_client_options(options).with_bucket_name("b");
        let builder = builder.with_access_key_id("id").with_secret_access_key("key");
        let client = S3::new(builder.with_endpoint(endpoint), Some(Vec::new())).unwrap();
        (storage, Bucket::new("s3://b".parse().unwrap(), Arc::new(client)))
    }

    fn serve(&mut self, mut socket: TcpStream) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(&socket), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let number = |prefix| {
            let rest = head.lines().find_map(|line| line.strip_prefix(prefix))?;
            rest.split('-').next()?.parse::<usize>().ok()
        };
        let common = format!("connection: close\r\netag: \"{}\"\r\ncontent-length:", self.version);
        if head.starts_with("PUT") {
            self.value = vec![0; number("content-length: ").unwrap()];
            reader.read_exact(&mut self.value)?;
            return write!(socket, "HTTP/1.1 200 X\r\n{common} 0\r\n\r\n");
        }
        let (start, len) = (number("range: bytes="), self.value.len());
        let status = start.map_or("200 X".into(), |start| {
            format!("206 X\r\ncontent-range: bytes {start}-{}/{len}", len - 1)
        });
        let rest = &self.value[start.unwrap_or(0)..];
        write!(socket, "HTTP/1.1 {status}\r\n{common} {}\r\n\r\n", rest.len())?;
        socket.write_all(&rest[..rest.len().min(self.cut)])?;
        self.bytes_sent += rest.len().min(self.cut);
        if let Some(next) = self.next.take() {
            (self.value, self.version, self.cut) = (next, self.version + 1, usize::MAX);
        }
        Ok(())
    }
}

fn value(seed: usize) -> Vec<u8> {
    (0..500_000).map(|index| ((index + seed) % 251) as u8).collect()
}

#[tokio::test]
async fn download_keeps_the_bytes_of_broken_connections() {
    let (storage, bucket) = Storage { value: value(0), cut: 100_000, ..Storage::default() }.start();
    assert!(bucket.get("k", None).await.unwrap() == value(0));
    assert_eq!(storage.lock().bytes_sent, value(0).len());
}

#[tokio::test]
async fn download_does_not_join_two_versions() {
    let storage = Storage { value: value(0), cut: 100_000, ..Storage::default() };
    let (_storage, bucket) = Storage { next: Some(value(1)), ..storage }.start();
    assert!(bucket.get("k", None).await.unwrap() == value(1));
}

#[tokio::test]
async fn rate_limit_slows_uploads_and_downloads() {
    let (_storage, bucket) = Storage { cut: usize::MAX, ..Storage::default() }.start();
    bucket.set_rate_limit(RateLimit::new(2_000_000.try_into().unwrap()));
    let (began, time) = (Instant::now(), Duration::from_millis(249));
    bucket.put("k", value(0).into()).await.unwrap();
    assert!(began.elapsed() >= time);
    assert!(bucket.get("k", None).await.unwrap() == value(0));
    assert!(began.elapsed() >= 2 * time);
}
