use super::{CONCURRENCY, Progress, RateLimit};
use crate::memory::{Fate, Memory};
use crate::{Backend, Bucket, Page, is_damaged, is_unreadable};
use bytes::Bytes;
use dfs_core::{Code, FsError, Result};
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{Instant, sleep};

const OBJECT: usize = 4 << 20;
const PACKET: usize = 8 << 10;
const MBIT: u64 = 125_000;

/// A link behind a relay, which accepts each upload immediately and delivers it at the link's rate.
struct Relay {
    memory: Arc<Memory>,
    bytes_per_s: u64,
    round_trip: Duration,
    /// The most bytes of one transfer that are delivered before the next one has its turn.
    turn: usize,
    link: AsyncMutex<()>,
    /// Requests for keys that contain this text never end.
    hanging: Mutex<Option<&'static str>>,
    /// Downloads of keys that contain this text fail with this code.
    failing: Mutex<Option<(&'static str, Code)>>,
    /// Larger uploads are refused.
    quota: Mutex<Option<usize>>,
    /// The time that each page of a listing takes.
    listing: Duration,
    /// The transfers in flight, and their maximum.
    running: Mutex<(usize, usize)>,
}

impl Relay {
    fn new(bytes_per_s: u64) -> Relay {
        let (link, hanging, failing, quota, running) = Default::default();
        let (memory, round_trip) = (Memory::new(|| Fate::Answered(Duration::ZERO)), ms(40));
        Relay {
            memory,
            bytes_per_s,
            round_trip,
            turn: PACKET,
            link,
            hanging,
            failing,
            quota,
            listing: Duration::ZERO,
            running,
        }
    }

    /// Has read a descriptor, as every volume has.
    async fn connect(self) -> (Arc<Relay>, Bucket) {
        let relay = Arc::new(self);
        let bucket = Bucket::new("s3://b".parse().unwrap(), relay.clone());
        bucket.put("descriptor", "text".into()).await.unwrap();
        (relay, bucket)
    }

    async fn carry(&self, key: &str, len: usize, arrived: impl Fn()) {
        if self.hanging.lock().is_some_and(|text| key.contains(text)) {
            pending().await
        }
        let count = |change: isize| {
            let (now, most) = &mut *self.running.lock();
            *now = now.saturating_add_signed(change);
            *most = (*most).max(*now);
        };
        count(isize::from(len > PACKET));
        // The link's latency, on the paused clock.
        sleep(self.round_trip).await;
        for start in (0..len).step_by(self.turn).filter(|_| len > PACKET) {
            let _link = self.link.lock().await;
            for _ in (start..len.min(start + self.turn)).step_by(PACKET) {
                // The transmission time.
                sleep(Duration::from_secs_f64(PACKET as f64 / self.bytes_per_s as f64)).await;
                arrived();
            }
        }
        count(-isize::from(len > PACKET));
    }
}

impl Backend for Relay {
    fn get(&self, key: String, first: Option<u64>) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            if let Some((_, code)) = self.failing.lock().filter(|(text, _)| key.contains(text)) {
                return Err(FsError::new(code, "the provider's reason"));
            }
            let (value, progress) =
                (self.memory.get(key.clone(), first).await?, Progress::current());
            self.carry(&key, value.len(), || progress.iter().for_each(Progress::received)).await;
            Ok(value)
        })
    }

    fn put(&self, key: String, value: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if self.quota.lock().is_some_and(|quota| value.len() > quota) {
                return Err(FsError::new(Code::Invalid, "the quota is exceeded"));
            }
            Progress::current().unwrap().sent(value.len() as u64);
            self.carry(&key, value.len(), || ()).await;
            self.memory.put(key, value).await
        })
    }

    fn list(&self, prefix: String, token: Option<String>) -> BoxFuture<'_, Result<Page>> {
        Box::pin(async move {
            // The server's work, on the paused clock.
            sleep(self.listing).await;
            self.memory.list(prefix, token).await
        })
    }

    fn delete(&self, keys: Vec<String>) -> BoxFuture<'_, Result<()>> {
        self.memory.delete(keys)
    }
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn key(number: usize) -> String {
    format!("v/objects/{number}")
}

async fn put_all(bucket: &Bucket, count: usize, len: usize) -> Vec<Result<()>> {
    let value = &Bytes::from(vec![0; len]);
    join_all((0..count).map(async |number| bucket.put(&key(number), value.clone()).await)).await
}

#[tokio::test(start_paused = true)]
async fn transfers_on_a_slow_link_never_time_out() {
    for (rate, turn) in [(4 * MBIT, PACKET), (MBIT, PACKET), (MBIT, OBJECT), (MBIT / 6, PACKET)] {
        let (relay, bucket) = Relay { turn, ..Relay::new(rate) }.connect().await;
        assert_eq!(put_all(&bucket, 8, OBJECT).await, vec![Ok(()); 8]);
        let reads = (0..8).map(async |number| bucket.get(&key(number), None).await.map(drop));
        assert_eq!(join_all(reads).await, vec![Ok(()); 8]);
        assert_eq!((bucket.traffic().failed, relay.running.lock().0), (0, 0), "at {rate} B/s");
    }
}

#[tokio::test(start_paused = true)]
async fn window_overlaps_more_requests_on_a_long_link_than_on_a_slow_one() {
    for (rate, round_trip, expected) in [(4 * MBIT, 40, 2..=9), (64 * MBIT, 900, 12..=CONCURRENCY)]
    {
        let relay = Relay { round_trip: ms(round_trip), ..Relay::new(rate) };
        let (relay, bucket) = relay.connect().await;
        for _ in 0..3 {
            *relay.running.lock() = (0, 0);
            put_all(&bucket, CONCURRENCY, 300 << 10).await;
        }
        let most = relay.running.lock().1;
        assert!(expected.contains(&most), "{most} requests at {rate} B/s");
    }
}

#[tokio::test(start_paused = true)]
async fn frozen_server_fails_running_and_waiting_requests_in_bounded_time() {
    for (len, seconds) in [(10, 15..=17), (OBJECT, 45..=47)] {
        let (relay, bucket) = Relay::new(100 * MBIT).connect().await;
        *relay.hanging.lock() = Some("");
        let began = Instant::now();
        for result in put_all(&bucket, CONCURRENCY, len).await {
            assert_eq!(result.unwrap_err().code, Code::Unavailable);
        }
        assert!(seconds.contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn lost_upload_times_out_although_others_succeed() {
    let (relay, bucket) = Relay::new(64 * MBIT).connect().await;
    *relay.hanging.lock() = Some("lost");
    let others = async {
        loop {
            put_all(&bucket, 8, OBJECT).await;
        }
    };
    let began = Instant::now();
    tokio::select! {
        result = bucket.put("lost", vec![0; OBJECT].into()) => assert!(result.is_err()),
        _ = others => {}
    }
    assert!(began.elapsed().as_secs() < 120, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn request_that_is_not_polled_does_not_block_the_window() {
    let (_relay, bucket) = Relay::new(4 * MBIT).connect().await;
    let mut stalled = Box::pin(put_all(&bucket, 8, OBJECT));
    assert!(tokio::time::timeout(ms(1), &mut stalled).await.is_err());
    let other = tokio::time::timeout(ms(600_000), bucket.put("other", vec![0; OBJECT].into()));
    assert_eq!(other.await, Ok(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn value_is_unreadable_only_while_others_can_be_read() {
    let (relay, bucket) = Relay::new(100 * MBIT).connect().await;
    put_all(&bucket, 2, 10).await;
    for code in [Code::Unavailable, Code::AccessDenied] {
        *relay.failing.lock() = Some(("", code));
        let error = bucket.get(&key(0), None).await.unwrap_err();
        assert!(error.code == code && !is_damaged(&error), "{error}");
        *relay.failing.lock() = Some(("objects/0", code));
        // The second read does not wait for the same result again.
        for seconds in [5..=7, 0..=0] {
            let began = Instant::now();
            let error = bucket.get(&key(0), None).await.unwrap_err();
            assert!(is_unreadable(&error) && error.message.ends_with("reason"), "{error}");
            assert!(seconds.contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        }
        assert_eq!(bucket.traffic().failure, None);
        *relay.failing.lock() = None;
        assert!(bucket.get(&key(0), None).await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn regression_throttled_value_is_never_unreadable() {
    let (relay, bucket) = Relay::new(100 * MBIT).connect().await;
    put_all(&bucket, 2, 10).await;
    *relay.failing.lock() = Some(("objects/0", Code::Retry(Duration::ZERO)));
    let error = bucket.get(&key(0), None).await.unwrap_err();
    assert!(error.code == Code::Unavailable && !is_damaged(&error), "{error}");
}

#[tokio::test(start_paused = true)]
async fn regression_slow_listing_succeeds_also_as_the_first_request() {
    for (seconds, succeeds) in [(40, true), (900, true), (1000, false)] {
        let relay = Relay { listing: Duration::from_secs(seconds), ..Relay::new(100 * MBIT) };
        let bucket = Bucket::new("s3://b".parse().unwrap(), Arc::new(relay));
        assert_eq!(bucket.list("", None).await.is_ok(), succeeds, "a page of {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn regression_first_object_that_is_read_is_found_unreadable_within_seconds() {
    let (relay, bucket) = Relay::new(100 * MBIT).connect().await;
    relay.memory.values.lock().extend([0, 1].map(|number| (key(number), "data".into())));
    *relay.failing.lock() = Some(("objects/0", Code::Unavailable));
    let began = Instant::now();
    assert!(is_unreadable(&bucket.get(&key(0), None).await.unwrap_err()));
    assert!(began.elapsed() < ms(8000), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn regression_refusal_ends_only_with_a_later_upload_of_its_size() {
    let (relay, bucket) = Relay::new(100 * MBIT).connect().await;
    let exhaust_quota = async {
        // On the paused clock, the first upload is then in flight.
        sleep(ms(10)).await;
        *relay.quota.lock() = Some(OBJECT / 2);
        put_all(&bucket, 1, OBJECT).await
    };
    let (earlier, refused) = tokio::join!(put_all(&bucket, 1, OBJECT), exhaust_quota);
    assert_eq!(put_all(&bucket, 1, OBJECT / 2).await, earlier);
    assert_eq!(refused, [Err(bucket.traffic().refusal.unwrap().error)]);
    *relay.quota.lock() = None;
    assert_eq!(put_all(&bucket, 1, OBJECT).await, [Ok(())]);
    assert!(bucket.traffic().refusal.is_none());
}

#[tokio::test(start_paused = true)]
async fn short_failure_of_all_objects_makes_none_unreadable() {
    let (relay, bucket) = Relay::new(100 * MBIT).connect().await;
    put_all(&bucket, 2, 10).await;
    *relay.failing.lock() = Some(("objects/", Code::Unavailable));
    let recover = async {
        // The length of the fault, on the paused clock.
        sleep(ms(15_000)).await;
        *relay.failing.lock() = None;
    };
    let key = key(0);
    assert_eq!(tokio::join!(bucket.get(&key, None), recover).0, Ok(vec![0; 10].into()));
}

#[tokio::test(start_paused = true)]
async fn rate_limit_is_shared_and_saves_no_credit_during_a_pause() {
    let limit = RateLimit::new(1000.try_into().unwrap());
    for _ in 0..2 {
        let began = Instant::now();
        join_all((0..10).map(async |_| limit.clone().wait(500).await)).await;
        assert!((ms(4900)..=ms(5010)).contains(&began.elapsed()), "{:?}", began.elapsed());
        // The pause, which must not allow a burst.
        sleep(ms(60_000)).await;
    }
}
