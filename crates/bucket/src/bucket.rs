//! Requests to a bucket, with timeouts, retries and counters.

use crate::{Location, s3};
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The timeout of a request. It doubles after each timeout, so that a slow link makes progress.
const TIMEOUT: Duration = Duration::from_secs(15);
const DOUBLINGS_MAX: u32 = 5;
/// The pauses between attempts.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A client repeats a read after 10 s, so a server's attempts end before that.
const RETRY_TIME: Duration = Duration::from_secs(6);
/// How long a failed upload outweighs other requests. A waiting writer repeats it sooner.
const FAILED_PUT_TIME: Duration = Duration::from_secs(20);
/// S3's limit for one bulk deletion.
const DELETIONS_MAX: usize = 1000;

/// A part of a listing.
#[derive(Debug, Default)]
pub struct Page {
    /// Keys and the sizes of their values.
    pub keys: Vec<(String, u64)>,
    /// The token of the next page.
    pub next: Option<String>,
}

/// Single requests. They fail with `NotFound` only if the server says that the key does not exist,
/// with `AccessDenied` or `Invalid` if the settings are wrong, and otherwise with `Unavailable`.
pub trait Backend: Send + Sync {
    /// Reads a value, or only its `first` bytes.
    fn get(&self, key: String, first: Option<u64>) -> BoxFuture<'_, Result<Bytes>>;
    /// Writes a value atomically.
    fn put(&self, key: String, value: Bytes) -> BoxFuture<'_, Result<()>>;
    /// Lists the keys that start with `prefix`.
    fn list(&self, prefix: String, token: Option<String>) -> BoxFuture<'_, Result<Page>>;
    /// Deletes those of these keys that exist.
    fn delete(&self, keys: Vec<String>) -> BoxFuture<'_, Result<()>>;
}

/// The requests of a process so far.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    /// Requests by operation, including failed ones.
    pub requests: BTreeMap<&'static str, u64>,
    /// Requests that failed.
    pub failed: u64,
    /// Bytes of values that were read.
    pub bytes_read: u64,
    /// Bytes of values that were written.
    pub bytes_written: u64,
    /// The error of the last failed operation, until another one succeeds. A bucket may refuse only
    /// uploads, so a recent failure of one needs the success of one.
    pub failure: Option<FsError>,
    failed_put_at: Option<Instant>,
}

impl Traffic {
    fn record(&mut self, operation: &str, failure: Option<&FsError>) {
        if operation == "put" {
            self.failed_put_at = failure.map(|_| Instant::now());
        }
        if failure.is_some() || self.failed_put_at.is_none_or(|at| at.elapsed() > FAILED_PUT_TIME) {
            self.failure = failure.cloned();
        }
    }
}

/// The keys below one prefix of a bucket. Clones share the connections and the counters.
#[derive(Clone)]
pub struct Bucket {
    location: Location,
    backend: Arc<dyn Backend>,
    retry_time: Duration,
    doublings: Arc<AtomicU32>,
    traffic: Arc<Mutex<Traffic>>,
}

impl Bucket {
    /// A bucket at the S3 server that the `AWS_*` variables describe. Makes no request. Fails with
    /// `Invalid` or `NotSupported`.
    pub fn connect(location: &Location) -> Result<Bucket> {
        let backend = s3::connect(&location.bucket);
        let named =
            |error: FsError| FsError::new(error.code, format!("{location}: {}", error.message));
        Ok(Bucket::new(location.clone(), backend.map_err(named)?))
    }

    /// A bucket of any backend.
    pub fn new(location: Location, backend: Arc<dyn Backend>) -> Bucket {
        let (doublings, traffic) = Default::default();
        Bucket { location, backend, retry_time: RETRY_TIME, doublings, traffic }
    }

    /// Its address.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The requests so far.
    pub fn traffic(&self) -> Traffic {
        self.traffic.lock().clone()
    }

    pub(crate) fn set_retry_time(&mut self, retry_time: Duration) {
        self.retry_time = retry_time;
    }

    pub(crate) async fn get(&self, key: &str, first: Option<u64>) -> Result<Bytes> {
        let value = self.request("get", key, || self.backend.get(self.full(key), first)).await?;
        self.traffic.lock().bytes_read += value.len() as u64;
        Ok(value)
    }

    pub(crate) async fn put(&self, key: &str, value: Bytes) -> Result<()> {
        self.request("put", key, || self.backend.put(self.full(key), value.clone())).await?;
        self.traffic.lock().bytes_written += value.len() as u64;
        Ok(())
    }

    /// The keys of the page lack `prefix`.
    pub(crate) async fn list(&self, prefix: &str, token: Option<String>) -> Result<Page> {
        let full = self.full(prefix);
        let page = self.request("list", prefix, || self.backend.list(full.clone(), token.clone()));
        let Page { keys, next } = page.await?;
        let relative = |(key, bytes): (String, _)| Some((key.strip_prefix(&full)?.into(), bytes));
        Ok(Page { keys: keys.into_iter().filter_map(relative).collect(), next })
    }

    /// Calls `each` with the keys of every page.
    pub(crate) async fn list_all<Done: Future<Output = Result<()>>>(
        &self,
        prefix: &str,
        mut each: impl FnMut(Vec<(String, u64)>) -> Done,
    ) -> Result<()> {
        let mut token = None;
        loop {
            let page = self.list(prefix, token).await?;
            each(page.keys).await?;
            let Some(next) = page.next else { return Ok(()) };
            token = Some(next);
        }
    }

    pub(crate) async fn delete(&self, keys: &[String]) -> Result<()> {
        for keys in keys.chunks(DELETIONS_MAX) {
            let full = || keys.iter().map(|key| self.full(key)).collect();
            self.request("delete", &keys[0], || self.backend.delete(full())).await?;
        }
        Ok(())
    }

    /// `why` completes a sentence about the bucket.
    pub(crate) fn invalid(&self, why: &str) -> FsError {
        FsError::new(Code::Invalid, format!("{} {why}", self.location))
    }

    /// `why` completes a sentence about the value of `key`.
    pub(crate) fn corrupt(&self, key: &str, why: &str) -> FsError {
        FsError::new(Code::BadChecksum, format!("{}/{key} {why}", self.location))
    }

    fn full(&self, key: &str) -> String {
        format!("{}{key}", self.location.prefix)
    }

    /// Repeats a request while the bucket is unavailable, for a limited time.
    async fn request<'a, T>(
        &self,
        operation: &'static str,
        key: &str,
        send: impl Fn() -> BoxFuture<'a, Result<T>>,
    ) -> Result<T> {
        let (began, mut pause) = (Instant::now(), PAUSE_MIN);
        let result = loop {
            match self.attempt(operation, send()).await {
                Err(error)
                    if error.code == Code::Unavailable
                        && began.elapsed() + pause < self.retry_time => {}
                result => break result,
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        };
        let result = result.map_err(|FsError { code, message }| {
            FsError::new(code, format!("{}: cannot {operation} {key}: {message}", self.location))
        });
        self.traffic.lock().record(operation, failure_of(&result));
        result
    }

    async fn attempt<T>(
        &self,
        operation: &'static str,
        request: BoxFuture<'_, Result<T>>,
    ) -> Result<T> {
        *self.traffic.lock().requests.entry(operation).or_default() += 1;
        let (began, doublings) = (Instant::now(), self.doublings.load(Ordering::Relaxed));
        let limit = TIMEOUT * (1 << doublings);
        let result = timeout(limit, request).await.unwrap_or_else(|_| {
            self.doublings.fetch_max(DOUBLINGS_MAX.min(doublings + 1), Ordering::Relaxed);
            Err(FsError::new(Code::Unavailable, format!("no reply in {} s", limit.as_secs())))
        });
        // Listings and deletions are small, so they say nothing about the speed of the link.
        if result.is_ok() && ["get", "put"].contains(&operation) && began.elapsed() < limit / 8 {
            self.doublings.store(doublings.saturating_sub(1), Ordering::Relaxed);
        }
        self.traffic.lock().failed += u64::from(failure_of(&result).is_some());
        result
    }
}

/// A missing key is an answer, not a failure of the bucket.
fn failure_of<T>(result: &Result<T>) -> Option<&FsError> {
    result.as_ref().err().filter(|error| error.code != Code::NotFound)
}
