use super::*;
use crate::Durability;
use crate::objects::{Objects, Options};
use dfs_bucket::memory::{Fate, Memory};
use dfs_bucket::{Bucket, Contents};
use dfs_core::Ino;
use dfs_core::identity::FileSystemId;
use futures_util::future::join_all;

const SIZE: usize = 100_000;

struct Fixture {
    _dir: tempfile::TempDir,
    memory: Arc<Memory>,
    fate: Arc<Mutex<Fate>>,
    bucket: BucketObjects,
    objects: Objects,
}

fn name(born: u64) -> ObjectName {
    ObjectName { ino: Ino(2), born, n: 0 }
}

fn content(born: u64) -> Bytes {
    vec![born as u8; SIZE].into()
}

impl Fixture {
    /// The cache holds two objects.
    async fn new() -> Fixture {
        let (dir, threads) = (tempfile::tempdir().unwrap(), Threads::One(|| Duration::ZERO));
        let options = Options { durability: Durability::Relaxed, reserve: 0 };
        let (local, _) = ObjectStore::open(dir.path(), options).unwrap();
        let limits = BucketLimits { cache: SIZE as u64 * 5 / 2, capacity: None };
        let bucket = BucketObjects::open(local.clone(), &dir.path().join("db"), limits, threads);
        let fate = Arc::new(Mutex::new(Fate::Answered(Duration::from_millis(20))));
        let (shared, bucket) = (fate.clone(), bucket.unwrap());
        let memory = Memory::new(move || *shared.lock());
        let remote = Bucket::new("s3://b".parse().unwrap(), memory.clone());
        let volume = Volume::create(&remote, None, Contents::FileSystem, FileSystemId(1)).await;
        bucket.attach(volume.unwrap(), false);
        let objects = Objects::new(local, None, threads).in_bucket(bucket.clone());
        Fixture { _dir: dir, memory, fate, bucket, objects }
    }

    async fn write(&self, borns: impl IntoIterator<Item = u64>) {
        for born in borns {
            self.objects.write(name(born), content(born)).await.unwrap();
            drop(self.bucket.turn(name(born)).await);
        }
    }

    fn local(&self) -> Vec<u64> {
        (0..20).filter(|born| self.objects.local().file_len(name(*born)) != Ok(None)).collect()
    }

    fn corrupt_bucket(&self) {
        let mut values = self.memory.values.lock();
        for (_, value) in values.iter_mut().filter(|it| it.0.contains("objects/")) {
            let mut flipped = value.to_vec();
            *flipped.last_mut().unwrap() ^= 1;
            *value = flipped.into();
        }
    }

    fn gets(&self) -> u64 {
        self.bucket.volume().unwrap().bucket().traffic().requests.get("get").copied().unwrap_or(0)
    }
}

#[tokio::test(start_paused = true)]
async fn cache_keeps_recently_read_objects_and_readers_share_a_fetch() {
    let it = Fixture::new().await;
    it.write([1, 2]).await;
    it.objects.read(name(1), 0, 1).await.unwrap();
    it.write([3]).await;
    assert_eq!(it.local(), [1, 3]);
    let before = it.gets();
    for read in join_all((0..8).map(|part| it.objects.read(name(2), part * 10, 10))).await {
        assert_eq!(read.unwrap(), content(2).slice(..10));
    }
    assert_eq!(it.gets(), before + 1);
    let beyond = it.objects.read(name(1), SIZE as u64, 1).await;
    assert_eq!(beyond.unwrap_err().code, Code::Invalid);
}

#[tokio::test(start_paused = true)]
async fn outage_is_neither_a_loss_nor_a_success() {
    let it = Fixture::new().await;
    it.write([1, 2, 3]).await;
    for fate in [Fate::Refused, Fate::ReplyLost, Fate::Unanswered] {
        *it.fate.lock() = fate;
        let written = it.objects.write(name(4), content(4)).await;
        for error in [written.unwrap_err(), it.objects.read_whole(name(1)).await.unwrap_err()] {
            assert!(matches!(error.code, Code::Retry(_)), "{error}");
        }
        assert_eq!((it.objects.content_len(name(4)), it.local()), (Ok(None), vec![2, 3]));
    }
    *it.fate.lock() = Fate::Answered(Duration::ZERO);
    it.write([4, 4]).await;
    assert_eq!(it.objects.write(name(4), content(5)).await.unwrap_err().code, Code::Exists);
    assert_eq!(it.objects.read_whole(name(9)).await.unwrap_err().code, Code::NotFound);
}

#[tokio::test(start_paused = true)]
async fn regression_unreadable_object_fails_its_read_and_keeps_its_cached_copy() {
    let it = Fixture::new().await;
    it.write([1, 2, 3]).await;
    for key in it.memory.values.lock().keys() {
        if key.ends_with("objects/2.1.0") || key.ends_with("objects/2.2.0") {
            it.memory.set_unreadable(key);
        }
    }
    assert!(is_unreadable(&it.objects.read_whole(name(1)).await.unwrap_err()));
    assert!(is_unreadable(&it.bucket.download(name(2)).await.unwrap_err()));
    assert!(it.bucket.content_len(name(1)).await.is_err(), "it must not count as absent");
    it.write(4..9).await;
    assert_eq!(it.objects.read_whole(name(2)).await, Ok(content(2)));
}

#[tokio::test(start_paused = true)]
async fn repeated_write_does_not_download_its_object() {
    let it = Fixture::new().await;
    let before = it.gets();
    it.write([1, 1]).await;
    assert_eq!(it.gets(), before);
}

#[tokio::test(start_paused = true)]
async fn only_copy_is_not_evicted_until_it_is_uploaded() {
    let it = Fixture::new().await;
    let plain = Objects::new(it.objects.local().clone(), None, it.bucket.0.threads);
    plain.write(name(1), content(1)).await.unwrap();
    it.write([2]).await;
    it.memory.values.lock().retain(|key, _| !key.ends_with("objects/2.2.0"));
    it.bucket.list(false).await.unwrap();
    it.write(3..9).await;
    assert_eq!(it.local(), [1, 2, 7, 8]);
    it.bucket.upload_local(it.bucket.next_local_only(None)).await.unwrap();
    it.write([9, 10]).await;
    assert_eq!((it.local(), it.bucket.local_only().objects), (vec![9, 10], 0));
    for born in [1, 2] {
        assert_eq!(it.objects.read_whole(name(born)).await, Ok(content(born)));
    }
}

#[tokio::test(start_paused = true)]
async fn quarantine_survives_a_listing_and_keeps_the_object() {
    let it = Fixture::new().await;
    it.write([1]).await;
    it.bucket.quarantine(vec![name(1)], 77).await.unwrap();
    it.bucket.list(true).await.unwrap();
    it.bucket.each(|name, _| panic!("{name:?} is in service")).await.unwrap();
    let entries = it.bucket.quarantined().unwrap();
    assert_eq!((entries.len(), entries[0].since_s), (1, 77));
    it.bucket.release(entries).await.unwrap();
    it.bucket.list(true).await.unwrap();
    assert_eq!(
        (it.bucket.quarantined(), it.bucket.download(name(1)).await),
        (Ok(vec![]), Ok(content(1)))
    );
}

#[tokio::test(start_paused = true)]
async fn regression_intact_copy_is_not_evicted_in_favor_of_a_corrupt_one() {
    let it = Fixture::new().await;
    // Object 1 is from a restored backup, and a check finds object 2 corrupt.
    it.write([1, 2]).await;
    it.bucket.forget(name(1)).await.unwrap();
    it.corrupt_bucket();
    assert_eq!(it.bucket.download(name(2)).await.unwrap_err().code, Code::BadChecksum);
    it.bucket.list(false).await.unwrap();
    it.write(3..9).await;
    assert_eq!(it.local(), [1, 2, 7, 8]);
    assert_eq!(it.bucket.space().total - UNLIMITED_FREE, it.bucket.sizes().0);
    it.bucket.upload_local(it.bucket.next_local_only(None)).await.unwrap();
    it.bucket.list(true).await.unwrap();
    assert_eq!(it.bucket.local_only().objects, 0);
    for born in [1, 2] {
        assert_eq!(it.bucket.download(name(born)).await, Ok(content(born)));
    }
}

#[tokio::test(start_paused = true)]
async fn copy_that_a_power_loss_has_torn_does_not_wait_for_an_upload() {
    let it = Fixture::new().await;
    it.write([1]).await;
    it.bucket.forget(name(1)).await.unwrap();
    std::fs::write(it.objects.local().path_of(name(1)), "torn").unwrap();
    it.bucket.list(false).await.unwrap();
    it.bucket.upload_local(it.bucket.next_local_only(None)).await.unwrap();
    assert_eq!(it.bucket.local_only().objects, 0);
    assert_eq!(it.objects.read_whole(name(1)).await, Ok(content(1)));
}

#[tokio::test(start_paused = true)]
async fn regression_intact_header_does_not_make_a_local_copy_evictable() {
    let it = Fixture::new().await;
    it.write([1, 2, 3]).await;
    it.corrupt_bucket();
    assert_eq!(it.bucket.download(name(1)).await.unwrap_err().code, Code::BadChecksum);
    assert_eq!(it.bucket.content_len(name(1)).await, Ok(Some(SIZE as u64)));
    // An operator copies the object from a backup.
    let plain = Objects::new(it.objects.local().clone(), None, it.bucket.0.threads);
    plain.write(name(1), content(1)).await.unwrap();
    it.bucket.list(false).await.unwrap();
    it.write(4..9).await;
    assert_eq!(it.objects.read_whole(name(1)).await, Ok(content(1)));
}

#[tokio::test(start_paused = true)]
async fn regression_copy_from_an_operator_replaces_corruption_that_no_read_has_found() {
    let it = Fixture::new().await;
    it.write([1]).await;
    let path = it.objects.local().path_of(name(1));
    let (backup, evicted) = (std::fs::read(&path).unwrap(), cache::file_id(&path));
    it.write([2, 3]).await;
    it.corrupt_bucket();
    // The clock of a file system advances in steps of milliseconds.
    let began = std::time::Instant::now();
    while [None, evicted].contains(&cache::file_id(&path)) {
        assert!(began.elapsed() < Duration::from_secs(60), "new files get no new creation time");
        it.objects.local().remove(name(1)).unwrap();
        std::fs::write(&path, &backup).unwrap();
    }
    it.bucket.list(false).await.unwrap();
    it.write(4..9).await;
    assert_eq!(it.bucket.next_local_only(None), [name(1)]);
    it.bucket.upload_local(vec![name(1)]).await.unwrap();
    assert_eq!(it.bucket.download(name(1)).await, Ok(content(1)));
}

#[test]
fn inventory_with_other_columns_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("inventory.db");
    let old = "CREATE TABLE object (name, bytes, listing); INSERT INTO object VALUES ('', 7, 1)";
    rusqlite::Connection::open(&path).unwrap().execute_batch(old).unwrap();
    let inventory = Inventory::open(&path).unwrap();
    inventory.update([(name(1), Some(Stored { bytes: 9, len: None, cached_file: None }))]).unwrap();
    assert_eq!(inventory.bytes(), 9);
}
