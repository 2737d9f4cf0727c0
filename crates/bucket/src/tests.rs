mod descriptors;
mod generations;

use crate::keys::Keys;
use crate::memory::{Fate, Memory};
use crate::*;
use bytes::Bytes;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, Result};
use proptest::prelude::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const ANSWERED: Fate = Fate::Answered(Duration::ZERO);

fn bucket(memory: &Arc<Memory>) -> Bucket {
    Bucket::new("s3://b/p".parse().unwrap(), memory.clone())
}

async fn create(bucket: &Bucket, key: Option<&KeyFile>) -> Volume {
    Volume::create(bucket, key, Contents::FileSystem, FileSystemId(7)).await.unwrap()
}

fn both_keys() -> [Keys; 2] {
    [Keys::default(), Keys::generate().unwrap()]
}

#[test]
fn every_flipped_bit_truncation_and_other_place_is_detected() {
    let contents = |keys: Keys| [(keys.clone(), &[7; 300][..]), (keys, b"short")];
    for (keys, content) in both_keys().into_iter().flat_map(contents) {
        let value = stored::seal(&keys, "here", content).unwrap();
        assert_eq!(stored::open(&keys, "here", value.clone()).unwrap(), content);
        assert!(stored::open(&keys, "there", value.clone()).is_err());
        for bit in 0..value.len() * 8 {
            let mut flipped = value.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(stored::open(&keys, "here", flipped.into()).is_err(), "bit {bit}");
            assert!(stored::open(&keys, "here", value.slice(..bit / 8)).is_err());
        }
    }
}

#[test]
fn encrypted_values_differ_hide_their_content_and_cannot_be_downgraded() {
    let [none, keys] = both_keys();
    let seal = |keys| stored::seal(keys, "here", b"a known text").unwrap();
    assert_ne!(seal(&keys)[stored::HEADER..], seal(&keys)[stored::HEADER..]);
    assert!(!seal(&keys).windows(5).any(|bytes| bytes == b"known"));
    assert!(stored::open(&keys, "here", seal(&none)).is_err());
}

#[cfg(feature = "s3")]
#[test]
fn decompression_stops_at_the_length_in_the_header() {
    let mut value = stored::seal(&Keys::default(), "", &[0; 1 << 20]).unwrap().to_vec();
    assert!(value.len() < 200, "{} bytes", value.len());
    value.truncate(value.len() - 4);
    value[6..10].copy_from_slice(&100_u32.to_le_bytes());
    value.extend(crc32c::crc32c(&value).to_le_bytes());
    assert_eq!(stored::open(&Keys::default(), "", value.into()), Err("cannot be decompressed"));
}

proptest! {
    /// With a valid checksum, so that the codec sees the bytes.
    #[test]
    fn forged_value_never_panics(codec in 0..3u8, len in 0..99u32, body: Vec<u8>) {
        let mut value = [b"dfsb\x01", &[codec][..], &len.to_le_bytes(), &[0; 36], &body].concat();
        value.extend(crc32c::crc32c(&value).to_le_bytes());
        for keys in both_keys() {
            let content = stored::open(&keys, "", value.clone().into());
            prop_assert!(content.is_err() || content.unwrap().len() == len as usize);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn requests_are_repeated_and_the_timeout_grows_on_a_slow_link() {
    let (count, slow) = (AtomicUsize::new(0), Fate::Answered(Duration::from_secs(50)));
    let fates = [Fate::Refused, Fate::ReplyLost, ANSWERED, slow];
    let bucket = bucket(&Memory::new(move || fates[count.fetch_add(1, Ordering::Relaxed).min(3)]));
    assert_eq!(bucket.put("k", Bytes::new()).await, Ok(()));
    for limit in ["15 s", "30 s"] {
        let error = bucket.get("k", None).await.unwrap_err();
        assert!(error.message.ends_with(limit) && bucket.traffic().failure.is_some(), "{error}");
    }
    assert_eq!(bucket.get("k", None).await, Ok(Bytes::new()));
    assert_eq!((bucket.traffic().failed, bucket.traffic().failure), (4, None));
}

#[tokio::test(start_paused = true)]
async fn regression_read_does_not_hide_a_recent_failure_of_uploads() {
    let fate = Arc::new(parking_lot::Mutex::new(ANSWERED));
    let shared = Arc::clone(&fate);
    let bucket = bucket(&Memory::new(move || *shared.lock()));
    for is_repeated in [true, false] {
        *fate.lock() = Fate::Refused;
        let error = bucket.put("k", Bytes::new()).await.unwrap_err();
        *fate.lock() = ANSWERED;
        bucket.list("", None).await.unwrap();
        assert_eq!(bucket.traffic().failure, Some(error));
        if is_repeated {
            bucket.put("k", Bytes::new()).await.unwrap();
        } else {
            // The clock is paused, and no upload follows in this time.
            tokio::time::sleep(Duration::from_secs(21)).await;
            bucket.list("", None).await.unwrap();
        }
        assert_eq!(bucket.traffic().failure, None);
    }
}

#[tokio::test]
async fn generation_shares_unchanged_packs_and_outlives_the_previous_one() -> Result<()> {
    let (memory, dir) = (Memory::new(|| ANSWERED), tempfile::tempdir().unwrap());
    let (volume, path) = (create(&bucket(&memory), None).await, dir.path().join("db"));
    let fill = "CREATE TABLE t (k INTEGER PRIMARY KEY, v); CREATE INDEX i ON t (length(v));
                WITH n(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM n WHERE k < 600)
                INSERT INTO t SELECT k, zeroblob(40000 + k) FROM n";
    let (owner, mut previous, mut uploaded) = (Owner { term: 1, start: 5 }, None, Vec::new());
    for (number, sql) in (1..).zip([fill, "UPDATE t SET v = 'changed' WHERE k = 300"]) {
        rusqlite::Connection::open(&path).unwrap().execute_batch(sql).unwrap();
        let (id, catalog) =
            (GenerationId { owner, number, time_s: 0 }, Catalog::read(&volume).await?);
        let mut writer = GenerationWriter::new(&volume, id, &catalog, previous.as_ref());
        writer.add_database(&path).await?;
        writer.generation.write(&volume).await?;
        uploaded.push(writer.new_bytes);
        previous = Some(writer.generation);
    }
    assert!(uploaded[1] < uploaded[0] / 2, "{uploaded:?}");
    volume.put("metadata/packs/notes", Bytes::new()).await?;
    let kept = previous.unwrap();
    Catalog::read(&volume).await?.prune(&volume, owner, std::slice::from_ref(&kept)).await?;
    let catalog = Catalog::read(&volume).await?;
    assert_eq!((catalog.generations.len(), catalog.packs.len()), (1, kept.pack_ids().count()));
    volume.get("metadata/packs/notes").await?;
    Generation::read(&volume, kept.id()).await?.download(&volume, &dir.path().join("copy")).await?;
    let digests = |name| {
        dfs_proto::backup::delta::Database::open(&dir.path().join(name)).unwrap().digests().unwrap()
    };
    assert_eq!(digests("copy"), digests("db"));
    Ok(())
}

#[tokio::test]
async fn log_counts_up_to_its_first_gap() -> Result<()> {
    let volume = create(&bucket(&Memory::new(|| ANSWERED)), None).await;
    let log = Some(LogRange { stream: 0, first: 2, through: 3 });
    let mut generation = Generation::default();
    generation.log = log;
    EndMarker::default().write(&volume, Owner::default()).await?;
    let mut found = Vec::new();
    for (segment, part, parts) in [(1, 0, 1), (2, 0, 1), (3, 1, 2), (3, 0, 2), (4, 0, 2), (5, 0, 1)]
    {
        let part = LogPart { segment, part, parts, seq: segment, ..LogPart::default() };
        volume.put(&part.key(), Bytes::new()).await?;
        let (segments, loss) = Catalog::read(&volume).await?.segments(&generation);
        found.push((segments.len(), loss.is_some()));
    }
    assert_eq!(found, [(0, true), (0, true), (0, true), (2, false), (2, false), (2, true)]);
    assert_eq!(Catalog::read(&volume).await?.head().map(|head| head.seq), Some(5));
    Ok(())
}

#[tokio::test]
async fn regression_loss_of_any_keys_of_the_log_is_detected() -> Result<()> {
    let memory = Memory::new(|| ANSWERED);
    let (volume, mut generation) = (create(&bucket(&memory), None).await, Generation::default());
    generation.log = Some(LogRange::default());
    memory.values.lock().clear();
    for (segment, part, parts) in [(0, 0, 1), (1, 0, 1), (2, 0, 2), (2, 1, 2)] {
        volume
            .put(&LogPart { segment, part, parts, ..LogPart::default() }.key(), "".into())
            .await?;
    }
    EndMarker { segments: 3, ..EndMarker::default() }.write(&volume, Owner::default()).await?;
    let all = memory.values.lock().clone();
    let loss =
        async || Catalog::read_with_markers(&volume).await.map(|it| it.segments(&generation).1);
    for lost in (0..1 << all.len()).rev() {
        let kept = all.clone().into_iter().zip(0..).filter(|(_, bit)| lost >> bit & 1 == 0);
        *memory.values.lock() = kept.map(|(entry, _)| entry).collect();
        assert_eq!(loss().await == Ok(None), lost == 0, "keys {lost:b} are lost");
    }
    memory.values.lock().values_mut().for_each(Bytes::clear);
    assert_eq!(loss().await, Ok(Some(Loss::Marker)));
    Ok(())
}

#[test]
fn regression_preserved_generation_is_never_abandoned() {
    let ids = ["1.1.1.1", "2.2.1.2"].map(|id| id.parse::<GenerationId>().unwrap());
    let (mut catalog, mut newest) = (Catalog::default(), Generation::default());
    catalog.generations.extend(ids);
    newest.abandoned.extend(ids.map(|id| id.owner));
    newest.preserved.push(ids[0].to_string());
    catalog.hide_abandoned(&newest);
    assert_eq!(catalog.generations, [ids[0]].into());
}
