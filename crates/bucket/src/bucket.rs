//! Requests to a bucket, with retries and counters.

use crate::transfer::{Failure, Link, Load, RateLimit};
use crate::unreadable::{self, Readability, is_unreadable};
use crate::{Location, s3};
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

/// A probe reads this while no key is known. `NoSuchKey` is an answer too.
const ABSENT_KEY: &str = "dfs-probe";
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
/// with `AccessDenied` or `Invalid` if the settings are wrong, with `Retry` if the server throttles
/// them, and otherwise with `Unavailable`.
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
    /// Set from the refusal of an upload until one of about that size succeeds.
    pub refusal: Option<Refusal>,
}

/// Uploads that the provider has refused. A quota may still admit smaller ones.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The last error.
    pub error: FsError,
    /// Its time.
    pub at: Instant,
    /// The size of the largest refused value.
    pub(crate) bytes: u64,
}

impl Traffic {
    fn record_upload(&mut self, bytes: u64, began: Instant, outcome: &Result<()>) {
        match outcome {
            // An upload that began earlier may have used up the quota.
            Ok(()) => {
                drop(self.refusal.take_if(|it| began >= it.at && bytes >= it.bytes - it.bytes / 8))
            }
            Err(error) if matches!(error.code, Code::AccessDenied | Code::Invalid) => {
                let bytes = match &self.refusal {
                    // A probe is a little larger, and must not make the next one larger again.
                    Some(earlier) if earlier.bytes >= bytes - bytes / 8 => earlier.bytes,
                    _ => bytes,
                };
                self.refusal = Some(Refusal { error: error.clone(), at: Instant::now(), bytes });
            }
            Err(_) => {}
        }
    }

    fn record(&mut self, operation: &str, failure: Option<&FsError>) {
        if operation == "put" {
            self.failed_put_at = failure.map(|_| Instant::now());
        }
        if failure.is_some() || self.failed_put_at.is_none_or(|at| at.elapsed() > FAILED_PUT_TIME) {
            self.failure = failure.cloned();
        }
    }
}

/// The keys below one prefix of a bucket. Clones share the connections, the window and the
/// counters.
#[derive(Clone)]
pub struct Bucket {
    location: Location,
    backend: Arc<dyn Backend>,
    retry_time: Duration,
    link: Arc<Link>,
    readability: Arc<Mutex<Readability>>,
    traffic: Arc<Mutex<Traffic>>,
    upload_failed: Arc<Notify>,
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
        let ((link, readability, traffic, upload_failed), retry_time) =
            (Default::default(), RETRY_TIME);
        Bucket { location, backend, retry_time, link, readability, traffic, upload_failed }
    }

    /// Its address.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The requests so far.
    pub fn traffic(&self) -> Traffic {
        self.traffic.lock().clone()
    }

    /// Waits until there is a [`Traffic::refusal`]. Only one task may wait at a time.
    pub async fn wait_for_refusal(&self) -> Refusal {
        loop {
            if let Some(refusal) = self.traffic().refusal {
                return refusal;
            }
            self.upload_failed.notified().await;
        }
    }

    /// Limits the rate of all uploads and downloads together, for all clones.
    pub fn set_rate_limit(&self, limit: RateLimit) {
        self.link.set_rate_limit(limit);
    }

    pub(crate) fn set_retry_time(&mut self, retry_time: Duration) {
        self.retry_time = retry_time;
    }

    pub(crate) async fn get(&self, key: &str, first: Option<u64>) -> Result<Bytes> {
        let load = if first.is_some() { Load::Light } else { Load::Download };
        let value = self.request("get", key, load, move |it, key| it.get(key, first)).await?;
        if first.is_none() {
            self.link.note_download(value.len() as u64);
            self.readability.lock().note_transferred(key);
        }
        self.traffic.lock().bytes_read += value.len() as u64;
        Ok(value)
    }

    pub(crate) async fn put(&self, key: &str, value: Bytes) -> Result<()> {
        let (len, began) = (value.len() as u64, Instant::now());
        let outcome =
            self.request("put", key, Load::Upload(len), move |it, key| it.put(key, value)).await;
        self.traffic.lock().record_upload(len, began, &outcome);
        outcome.inspect_err(|_| self.upload_failed.notify_one())?;
        self.readability.lock().note_transferred(key);
        self.traffic.lock().bytes_written += len;
        Ok(())
    }

    /// The keys of the page lack `prefix`.
    pub(crate) async fn list(&self, prefix: &str, token: Option<String>) -> Result<Page> {
        let full = self.full(prefix);
        let page =
            self.request("list", prefix, Load::Listing, move |it, full| it.list(full, token));
        let Page { keys, next } = page.await?;
        self.note_listed(&keys);
        let relative = |(key, bytes): (String, _)| Some((key.strip_prefix(&full)?.into(), bytes));
        Ok(Page { keys: keys.into_iter().filter_map(relative).collect(), next })
    }

    fn note_listed(&self, keys: &[(String, u64)]) {
        let own = keys.iter().filter_map(|(key, _)| key.strip_prefix(&self.location.prefix));
        own.take(2).for_each(|key| self.readability.lock().note_listed(key));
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
            let full = Vec::from_iter(keys.iter().map(|key| self.full(key)));
            self.request("delete", &keys[0], Load::Light, move |it, _| it.delete(full)).await?;
            keys.iter().for_each(|key| self.readability.lock().note_absent(key));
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

    /// Runs a request with its retries. `send` gets the full key.
    ///
    /// The request has its own task, so that a caller that stops polling it does not block the
    /// window.
    async fn request<T: Send + 'static>(
        &self,
        operation: &'static str,
        key: &str,
        load: Load,
        send: impl FnOnce(&dyn Backend, String) -> BoxFuture<'_, Result<T>> + Clone + Send + 'static,
    ) -> Result<T> {
        let (this, key) = (self.clone(), key.to_owned());
        let task = dfs_threads::spawn(Box::pin(async move {
            let result = this.repeat(operation, &key, load, send).await;
            this.traffic.lock().record(operation, failure_of(&result));
            result
        }));
        let _abort = AbortOnDrop(task.abort_handle());
        task.await
            .unwrap_or_else(|_| Err(FsError::new(Code::Unavailable, "the process is stopping")))
    }

    /// Repeats a request while the bucket is unavailable, for a limited time after its last
    /// progress. A download is also repeated until it is known whether only its value fails.
    async fn repeat<T>(
        &self,
        operation: &'static str,
        key: &str,
        load: Load,
        send: impl FnOnce(&dyn Backend, String) -> BoxFuture<'_, Result<T>> + Clone,
    ) -> Result<T> {
        let (mut first_failure, mut pause) = (None, PAUSE_MIN);
        // When the failures began between which other keys could be read, and their number.
        let mut isolated = None;
        let FsError { code, message } = loop {
            let Failure { mut error, silence, is_outage } =
                match self.attempt(operation, key, load, send.clone()).await {
                    Ok(value) => return Ok(value),
                    Err(failure) => failure,
                };
            if error.code == Code::NotFound {
                self.readability.lock().note_absent(key);
                break error;
            }
            self.traffic.lock().failed += 1;
            if !is_outage && load.gets_more_time_after(silence) {
                continue;
            }
            let (failed_at, waited) = *first_failure.get_or_insert((Instant::now(), silence));
            // Providers throttle ranges of keys, so other values prove nothing about this one.
            let is_throttled = matches!(error.code, Code::Retry(_));
            if is_throttled {
                error.code = Code::Unavailable;
            }
            if operation == "get"
                && !is_outage
                && !is_throttled
                && let Some(probed) = self.read_other(key).await
            {
                let (since, failures) = isolated.get_or_insert((Instant::now(), 0));
                *failures += 1;
                if self.readability.lock().decide(key, &probed, *failures, since.elapsed()) {
                    let name = format!("{}/{key}", self.location);
                    return Err(unreadable::error(&name, &error.message));
                }
            } else if error.code == Code::Unavailable
                && waited + failed_at.elapsed() + pause < self.retry_time
            {
                isolated = None;
            } else {
                break error;
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        };
        Err(FsError::new(code, format!("{}: cannot {operation} {key}: {message}", self.location)))
    }

    async fn attempt<T>(
        &self,
        operation: &'static str,
        key: &str,
        load: Load,
        send: impl FnOnce(&dyn Backend, String) -> BoxFuture<'_, Result<T>>,
    ) -> Result<T, Failure> {
        let send = || {
            *self.traffic.lock().requests.entry(operation).or_default() += 1;
            send(&*self.backend, self.full(key))
        };
        self.link.attempt(load, send, || Box::pin(self.is_answering())).await
    }

    /// Whether the server answers a small request, if only with a refusal.
    async fn is_answering(&self) -> bool {
        let key = self.readability.lock().probes("").pop().unwrap_or_else(|| ABSENT_KEY.into());
        *self.traffic.lock().requests.entry("get").or_default() += 1;
        let reply = self.backend.get(self.full(&key), Some(1)).await;
        !reply.is_err_and(|error| error.code == Code::Unavailable)
    }

    /// Returns a key other than `failed` whose first byte can be read now.
    async fn read_other(&self, failed: &str) -> Option<String> {
        let directory = self.readability.lock().directory_to_list(failed);
        if let Some(directory) = directory {
            let page = self.attempt("list", directory, Load::Light, |it, full| it.list(full, None));
            self.note_listed(&page.await.unwrap_or_default().keys);
        }
        let keys = self.readability.lock().probes(failed);
        for key in keys {
            match self.attempt("get", &key, Load::Light, |it, key| it.get(key, Some(1))).await {
                Ok(_) => return Some(key),
                Err(failure) if failure.is_outage => break,
                Err(Failure { error, .. }) if error.code == Code::NotFound => {
                    self.readability.lock().note_absent(&key);
                }
                Err(_) => {}
            }
        }
        None
    }
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A missing or unreadable key is not a failure of the bucket.
fn failure_of<T>(result: &Result<T>) -> Option<&FsError> {
    result.as_ref().err().filter(|error| error.code != Code::NotFound && !is_unreadable(error))
}
