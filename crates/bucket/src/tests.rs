use crate::descriptor::Descriptor;
use crate::keys::Keys;
use crate::memory::{Fate, Memory};
use crate::*;
use bytes::Bytes;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, Result};
use proptest::prelude::*;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const ANSWERED: Fate = Fate::Answered(Duration::ZERO);

fn bucket(memory: &Arc<Memory>) -> Bucket {
    Bucket::new("s3://b/p".parse().unwrap(), memory.clone())
}

fn key_file(secret: &str) -> KeyFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("{secret:x<32}\n")).unwrap();
    KeyFile::read(file.path()).unwrap()
}

async fn create(bucket: &Bucket, key: Option<&KeyFile>) -> Volume {
    Volume::create(bucket, key, Contents::FileSystem, FileSystemId(7)).await.unwrap()
}

fn both_keys() -> [Keys; 2] {
    [Keys::default(), Keys::default().extended().unwrap()]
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

#[tokio::test]
async fn rotation_keeps_old_values_and_locks_the_old_key_out() {
    let (memory, old, new) = (Memory::new(|| ANSWERED), key_file("old"), key_file("new"));
    let bucket = bucket(&memory);
    let before = create(&bucket, Some(&old)).await;
    before.put("a", "first".into()).await.unwrap();
    for _repeated in 0..2 {
        Volume::rotate_key(&bucket, &old, &new).await.unwrap();
    }
    // A server that still runs with the old key must not undo the rotation.
    before.repair_descriptors().await.unwrap();
    memory.values.lock().insert("p/dfs-volume".into(), "corrupt".into());
    for (key, why) in [(Some(&old), "another key than"), (None, "pass --key-file")] {
        assert!(Volume::open(&bucket, key).await.err().unwrap().message.contains(why));
    }
    let after = Volume::open_existing(&bucket, Some(&new)).await.unwrap();
    after.put("b", "second".into()).await.unwrap();
    assert_eq!(after.get("a").await.unwrap(), "first");
    assert_eq!(before.get("b").await.unwrap_err().code, Code::BadChecksum);
}

#[tokio::test]
async fn regression_descriptor_that_arrives_after_its_repetition_is_set_aside() {
    let (memory, old, new) = (Memory::new(|| ANSWERED), key_file("old"), key_file("new"));
    let bucket = bucket(&memory);
    let first = || memory.values.lock()["p/dfs-volume"].clone();
    let arrive = |late| memory.values.lock().insert("p/dfs-volume".into(), late);
    create(&bucket, Some(&old)).await;
    let late = first();
    memory.values.lock().clear();
    let volume = create(&bucket, Some(&old)).await;
    arrive(late);
    assert_eq!(volume.repair_descriptors().await, Ok(true));
    let earlier = memory.values.lock().clone();
    Volume::rotate_key(&bucket, &old, &new).await.unwrap();
    let late = first();
    memory.values.lock().extend(earlier);
    Volume::rotate_key(&bucket, &old, &new).await.unwrap();
    let open = || Volume::open_existing(&bucket, Some(&new));
    open().await.unwrap().put("a", "first".into()).await.unwrap();
    arrive(late);
    Volume::rotate_key(&bucket, &old, &new).await.unwrap();
    memory.values.lock().remove("p/dfs-volume.copy");
    assert_eq!(open().await.unwrap().get("a").await.unwrap(), "first");
    assert_eq!(memory.values.lock().keys().filter(|key| key.contains("/late/")).count(), 2);
}

/// A server that has written both descriptors again after its key file changed from "1" to "2".
async fn restore_descriptors_after_key_change(memory: &Arc<Memory>, path: &Path) -> Volume {
    let running = create(&bucket(memory), Some(&install_key(path, "1"))).await;
    running.put("a", "first".into()).await.unwrap();
    install_key(path, "2");
    memory.values.lock().retain(|key, _| !key.contains("dfs-volume"));
    assert_eq!(running.repair_descriptors().await, Ok(true));
    assert_eq!(running.repair_descriptors().await, Ok(false));
    running
}

fn install_key(path: &Path, digit: &str) -> KeyFile {
    std::fs::write(path, digit.repeat(64)).unwrap();
    KeyFile::read(path).unwrap()
}

#[tokio::test]
async fn regression_lost_rotation_must_be_repeated_and_either_key_can_do_that() {
    for (from, to) in [("1", "2"), ("1", "3"), ("2", "3")] {
        let (memory, dir) = (Memory::new(|| ANSWERED), tempfile::tempdir().unwrap());
        let key = |digit: &str| install_key(&dir.path().join(digit), digit);
        let before = restore_descriptors_after_key_change(&memory, &dir.path().join("key")).await;
        let (bucket, copy) = (bucket(&memory), before.descriptor().unwrap());
        let open = async |digit| Volume::open_with(&bucket, Some(&key(digit)), &copy, false).await;
        let refusal = open("2").await.err().unwrap();
        assert!(refusal.message.contains("rotate-key"), "{refusal}");

        // Someone with write access swaps the fields, or removes one.
        let found = Descriptor::read(&bucket).await.unwrap().unwrap();
        let swapped = Descriptor { keys: found.second_keys.clone(), ..found.clone() };
        for changed in [swapped, found.clone().without_second_keys()] {
            changed.write(&bucket).await.unwrap();
            assert!(open("2").await.is_err());
        }
        found.write(&bucket).await.unwrap();

        Volume::rotate_key(&bucket, &key(from), &key(to)).await.unwrap();
        let after = open(to).await.unwrap().unwrap();
        assert_eq!(after.get("a").await.unwrap(), "first");
        after.put("b", "second".into()).await.unwrap();
        assert!(before.get("b").await.is_err(), "the old data key reads nothing new");
        assert!(open("1").await.is_err());
        assert!(Descriptor::read(&bucket).await.unwrap().unwrap().second_keys.is_empty());
    }
}

#[tokio::test]
async fn regression_key_that_overwrote_the_file_is_void_after_a_start_with_the_right_one() {
    let (memory, dir) = (Memory::new(|| ANSWERED), tempfile::tempdir().unwrap());
    let (bucket, path) = (bucket(&memory), dir.path().join("key"));
    restore_descriptors_after_key_change(&memory, &path).await;
    let restarted = Volume::open_existing(&bucket, Some(&install_key(&path, "1"))).await.unwrap();
    assert_eq!(restarted.get("a").await.unwrap(), "first");
    assert_eq!(restarted.repair_descriptors().await, Ok(true));
    assert_eq!(restarted.repair_descriptors().await, Ok(false));
    let [wrong, next] = ["2", "3"].map(|digit| install_key(&dir.path().join(digit), digit));
    let refusal = Volume::rotate_key(&bucket, &wrong, &next).await.unwrap_err();
    assert!(refusal.message.contains("another key"), "{refusal}");
}

#[tokio::test]
async fn older_descriptor_never_wins_and_a_lost_one_is_not_replaced_by_a_new_volume() {
    let (memory, old, new) = (Memory::new(|| ANSWERED), key_file("old"), key_file("new"));
    let bucket = bucket(&memory);
    create(&bucket, Some(&old)).await.put("a", "first".into()).await.unwrap();
    let earlier = memory.values.lock().clone();
    Volume::rotate_key(&bucket, &old, &new).await.unwrap();
    let copy = Volume::open_existing(&bucket, Some(&new)).await.unwrap().descriptor().unwrap();
    let open = |key| Volume::open_with(&bucket, Some(key), &copy, false);
    memory.values.lock().extend(earlier.clone());
    assert!(open(&old).await.is_err());
    for at in 0..copy.len() {
        let mut corrupt = copy.to_vec();
        corrupt[at] ^= 1;
        let refusal = Volume::open_with(&bucket, Some(&new), &corrupt, false).await.err().unwrap();
        assert!(refusal.message.contains("corrupt `bucket-volume`"), "at {at}: {refusal}");
    }
    let volume = open(&new).await.unwrap().unwrap();
    assert!(*memory.values.lock() == earlier, "only an owner writes");
    // This creates another second data key.
    Volume::rotate_key(&bucket, &old, &new).await.unwrap();
    for refusal in [open(&new).await.err(), volume.repair_descriptors().await.err()] {
        assert!(refusal.unwrap().message.contains("rotated separately"));
    }
    memory.values.lock().extend(earlier.clone());
    assert_eq!(volume.repair_descriptors().await, Ok(true));
    assert_eq!(volume.repair_descriptors().await, Ok(false));
    assert!(Volume::open(&bucket, Some(&new)).await.is_ok());
    volume.put("metadata/generations/1.1.1.1", "manifest".into()).await.unwrap();
    memory.values.lock().extend(earlier);
    let refusal = Volume::rotate_key(&bucket, &old, &new).await.unwrap_err();
    assert!(refusal.message.contains("from before a rotation"), "{refusal}");
    memory.values.lock().retain(|key, _| !key.contains("dfs-volume"));
    let second = Volume::create(&bucket, None, Contents::Backup, FileSystemId(8)).await;
    assert!(second.err().unwrap().message.contains("has lost"));
    assert_eq!(open(&new).await.unwrap().unwrap().get("a").await.unwrap(), "first");
    memory.values.lock().clear();
    assert!(open(&new).await.unwrap().is_none());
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
    let mut found = Vec::new();
    for (segment, part, parts) in [(1, 0, 1), (2, 0, 1), (3, 1, 2), (3, 0, 2), (4, 0, 2), (5, 0, 1)]
    {
        let part = LogPart { segment, part, parts, seq: segment, ..LogPart::default() };
        volume.put(&part.key(), Bytes::new()).await?;
        let segments = Catalog::read(&volume).await?.segments(&generation);
        found.push(segments.ok().map(|(segments, has_gap)| (segments.len(), has_gap)));
    }
    assert_eq!(found, [None, None, None, Some((2, false)), Some((2, false)), Some((2, true))]);
    assert_eq!(Catalog::read(&volume).await?.head().map(|head| head.seq), Some(5));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn regression_concurrent_rotation_succeeds_only_if_its_key_opens_the_bucket() {
    let [old, one, other] = ["old", "one", "other"].map(key_file);
    for lead_ms in 0..40 {
        let bucket = bucket(&Memory::new(|| Fate::Answered(Duration::from_millis(2))));
        create(&bucket, Some(&old)).await;
        let rotate = async |new, after_ms| {
            // The clock is simulated, so this selects an order of the requests.
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            Volume::rotate_key(&bucket, &old, new).await.is_ok()
        };
        let (first, second) = tokio::join!(rotate(&one, 0), rotate(&other, lead_ms));
        for (key, opens) in [(&one, first), (&other, second), (&old, !first && !second)] {
            assert_eq!(Volume::open(&bucket, Some(key)).await.is_ok(), opens, "{lead_ms} ms");
        }
        assert!(first || second || rotate(&other, 0).await, "a refusal leaves no marker");
    }
}

#[tokio::test(start_paused = true)]
async fn rotation_that_is_interrupted_at_any_request_can_be_repeated() {
    let [old, new, last] = ["old", "new", "last"].map(key_file);
    for limit in (0..40).map(Duration::from_millis) {
        let bucket = bucket(&Memory::new(|| Fate::Answered(Duration::from_millis(2))));
        create(&bucket, Some(&old)).await;
        let _ = tokio::time::timeout(limit, Volume::rotate_key(&bucket, &old, &new)).await;
        Volume::rotate_key(&bucket, &old, &new).await.unwrap();
        Volume::rotate_key(&bucket, &new, &last).await.unwrap();
        Volume::open_existing(&bucket, Some(&last)).await.unwrap();
    }
}

/// A connection to `memory` on which request number `slow` is delayed.
fn slow_link(memory: &Memory, slow: usize, delay_s: u64) -> Bucket {
    let count = AtomicUsize::new(0);
    let mut link = Memory::new(move || match count.fetch_add(1, Ordering::Relaxed) == slow {
        true => Fate::Answered(Duration::from_secs(delay_s)),
        false => Fate::Answered(Duration::from_millis(1)),
    });
    Arc::get_mut(&mut link).unwrap().values = memory.values.clone();
    bucket(&link)
}

#[tokio::test(start_paused = true)]
async fn regression_slow_rotation_keeps_the_data_key_of_its_repetition() {
    let [old, new] = ["old", "new"].map(key_file);
    for slow in 0..24 {
        let memory = Memory::new(|| ANSWERED);
        let (bucket, link) = (bucket(&memory), slow_link(&memory, slow, 2));
        create(&bucket, Some(&old)).await;
        let open = async || Volume::open_existing(&bucket, Some(&new)).await.unwrap();
        let repeat = async {
            Volume::rotate_key(&slow_link(&memory, 0, 1), &old, &new).await.unwrap();
            open().await.put("a", "first".into()).await.unwrap();
        };
        let _ = tokio::join!(Volume::rotate_key(&link, &old, &new), repeat);
        assert_eq!(open().await.get("a").await, Ok("first".into()), "request {slow} was slow");
    }
}

#[tokio::test(start_paused = true)]
async fn regression_slow_creation_never_replaces_a_volume_that_was_created_meanwhile() {
    let create = async |memory: &Arc<Memory>, slow: usize, delay_s: u64| {
        let link = slow_link(memory, slow, delay_s);
        Volume::create(&link, None, Contents::Backup, FileSystemId(7)).await
    };
    for (one, other) in (0..12).flat_map(|one| (0..12).map(move |other| (one, other))) {
        let memory = Memory::new(|| ANSWERED);
        let (first, second) = tokio::join!(create(&memory, one, 1), create(&memory, other, 2));
        let found = Volume::open_existing(&bucket(&memory), None).await.unwrap();
        found.repair_descriptors().await.unwrap();
        for created in [first, second].into_iter().flatten() {
            assert_eq!(created.id(), found.id(), "requests {one} and {other} were slow");
        }
    }
}
