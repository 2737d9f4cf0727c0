//! Creation, key rotation, and lost, outdated and late descriptors.

use super::*;
use std::path::Path;

const SERVER: Option<Owner> = Some(Owner { term: 1, start: 1 });

async fn create_backup(bucket: &Bucket, key: Option<&KeyFile>) -> Volume {
    Volume::create(bucket, key, Contents::Backup, FileSystemId(7)).await.unwrap()
}

async fn rotate_as_server(bucket: &Bucket, old: &KeyFile, new: &KeyFile, copy: &[u8]) {
    let volume = Volume::open_rotated(bucket, old, new, copy).await.unwrap();
    volume.repair_descriptors(SERVER).await.unwrap();
}

fn install_key(path: &Path, secret: &str) -> KeyFile {
    std::fs::write(path, format!("{secret:x<32}\n")).unwrap();
    KeyFile::read(path).unwrap()
}

/// The file exists until the test ends.
fn key_file(secret: &str) -> KeyFile {
    thread_local!(static DIRECTORY: tempfile::TempDir = tempfile::tempdir().unwrap());
    DIRECTORY.with(|directory| install_key(&directory.path().join(secret), secret))
}

/// Writes a value that is named after its content.
async fn write(bucket: &Bucket, key: &KeyFile, text: &'static str) {
    let volume = Volume::open_existing(bucket, Some(key)).await.unwrap();
    volume.put(text, text.into()).await.unwrap();
}

async fn assert_readable(bucket: &Bucket, key: &KeyFile, texts: &[&str]) {
    let volume = Volume::open_existing(bucket, Some(key)).await.unwrap();
    for text in texts {
        assert_eq!(volume.get(text).await.unwrap(), text);
    }
}

#[track_caller]
fn assert_refused<T>(result: Result<T>, why: &str) -> String {
    let message = result.err().expect("a refusal").message;
    assert!(message.contains(why), "{message}");
    message
}

fn descriptors(memory: &Memory) -> Vec<(String, Bytes)> {
    memory.values.lock().clone().into_iter().filter(|(key, _)| key.contains("dfs-volume")).collect()
}

fn replace_descriptors(memory: &Memory, with: &[(String, Bytes)]) {
    memory.values.lock().retain(|key, _| !key.contains("dfs-volume"));
    memory.values.lock().extend(with.to_vec());
}

/// Creates a volume, rotates it and writes "a". Returns the descriptors from before the rotation.
async fn create_rotated(
    memory: &Arc<Memory>,
    old: &KeyFile,
    new: &KeyFile,
) -> Vec<(String, Bytes)> {
    let bucket = bucket(memory);
    create(&bucket, Some(old)).await;
    let earlier = descriptors(memory);
    rotate_as_server(&bucket, old, new, &[]).await;
    write(&bucket, new, "a").await;
    earlier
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

fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |one| (0..count).map(move |other| (one, other)))
}

#[tokio::test]
async fn rotation_keeps_old_values_and_locks_the_old_key_out() {
    let (memory, [old, new]) = (Memory::new(|| ANSWERED), ["old", "new"].map(key_file));
    let bucket = bucket(&memory);
    let before = create_backup(&bucket, Some(&old)).await;
    write(&bucket, &old, "a").await;
    let foreign = format!("{}.bak", descriptors(&memory)[0].0);
    memory.values.lock().insert(foreign.clone(), "foreign".into());
    assert_refused(Volume::rotate_key(&bucket, &key_file("wrong"), &new).await, "another key than");
    for _repeated in 0..2 {
        Volume::rotate_key(&bucket, &old, &new).await.unwrap();
    }
    assert_eq!(memory.values.lock().remove(&foreign), Some("foreign".into()));
    for (key, _) in descriptors(&memory) {
        memory.values.lock().insert(key, "corrupt".into());
        assert_readable(&bucket, &new, &["a"]).await;
        // A process that still runs with the old key must not undo the rotation.
        assert_eq!(before.repair_descriptors(SERVER).await, Ok(Repair::Done));
    }
    assert_refused(Volume::open(&bucket, Some(&old)).await, "another key than");
    assert_refused(Volume::open(&bucket, None).await, "pass --key-file");
    write(&bucket, &new, "b").await;
    assert_eq!(before.get("b").await.unwrap_err().code, Code::BadChecksum);
}

#[tokio::test]
async fn regression_loss_of_the_keys_beside_the_data_does_not_undo_a_rotation() {
    let (memory, [old, new]) = (Memory::new(|| ANSWERED), ["old", "new"].map(key_file));
    let bucket = bucket(&memory);
    let running = create(&bucket, Some(&old)).await;
    write(&bucket, &old, "a").await;
    rotate_as_server(&bucket, &old, &new, &[]).await;
    let copy = running.descriptor().unwrap();
    memory.values.lock().retain(|key, _| !key.starts_with("p/dfs-volume."));
    for repair in [Repair::Done, Repair::Unneeded] {
        assert_readable(&bucket, &new, &["a"]).await;
        assert!(Volume::open_with(&bucket, Some(&new), &copy, false).await.unwrap().is_some());
        assert_refused(Volume::open_with(&bucket, Some(&old), &copy, false).await, "another key");
        assert_refused(Volume::open(&bucket, Some(&old)).await, "another key");
        assert_eq!(running.repair_descriptors(SERVER).await, Ok(repair));
    }
}

#[tokio::test]
async fn regression_no_key_gains_access_if_descriptors_are_lost_while_the_key_file_changes() {
    let (memory, key) = (Memory::new(|| ANSWERED), key_file("right"));
    let bucket = bucket(&memory);
    let running = create(&bucket, Some(&key)).await;
    write(&bucket, &key, "a").await;
    replace_descriptors(&memory, &[]);
    let wrong = install_key(&key.path, "wrong");
    assert!(running.has_key_file_changed());
    assert_eq!(running.repair_descriptors(SERVER).await, Ok(Repair::Done));
    assert_readable(&bucket, &key, &["a"]).await;
    assert_refused(Volume::open(&bucket, Some(&wrong)).await, "another key than");
}

#[tokio::test]
async fn regression_key_of_a_server_is_not_replaced_without_it() {
    let (memory, [old, new]) = (Memory::new(|| ANSWERED), ["old", "new"].map(key_file));
    let bucket = bucket(&memory);
    create(&bucket, Some(&old)).await;
    let before = descriptors(&memory);
    assert_refused(Volume::rotate_key(&bucket, &old, &new).await, "--old-key-file");
    Volume::open_rotated(&bucket, &old, &new, &[]).await.unwrap();
    assert_eq!(descriptors(&memory), before);
}

#[tokio::test]
async fn regression_only_the_owner_writes_a_descriptor_from_memory() {
    let (memory, [old, new]) = (Memory::new(|| ANSWERED), ["old", "new"].map(key_file));
    let bucket = bucket(&memory);
    let former = create(&bucket, Some(&old)).await;
    rotate_as_server(&bucket, &old, &new, &[]).await;
    let owner = Owner { term: 2, start: 2 };
    let rotated = Volume::open_existing(&bucket, Some(&new)).await.unwrap();
    Claim { owner, seq: 0 }.write(&rotated).await.unwrap();
    replace_descriptors(&memory, &[]);
    assert_eq!(former.repair_descriptors(SERVER).await, Ok(Repair::Superseded(owner)));
    assert_refused(former.repair_descriptors(None).await, "has lost");
    assert_eq!(descriptors(&memory), []);
    assert_eq!(rotated.repair_descriptors(Some(owner)).await, Ok(Repair::Done));
}

#[tokio::test(start_paused = true)]
async fn server_or_standby_completes_a_rotation_that_was_interrupted_at_any_request() {
    let [old, new] = ["old", "new"].map(key_file);
    for (limit, is_standby) in (0..24).flat_map(|ms| [(ms, false), (ms, true)]) {
        let bucket = bucket(&Memory::new(|| Fate::Answered(Duration::from_millis(2))));
        let before = create(&bucket, Some(&old)).await.descriptor().unwrap();
        write(&bucket, &old, "a").await;
        let first = Volume::open_rotated(&bucket, &old, &new, &before).await.unwrap();
        let limit = Duration::from_millis(limit);
        let _ = tokio::time::timeout(limit, first.repair_descriptors(SERVER)).await;
        let second = match is_standby {
            true => Volume::open_rotated(&bucket, &old, &new, &before).await.map(Some),
            false => {
                Volume::open_with(&bucket, Some(&new), &first.descriptor().unwrap(), false).await
            }
        };
        let second = second.unwrap().unwrap();
        assert_eq!(second.data_key(), first.data_key());
        second.repair_descriptors(SERVER).await.unwrap();
        assert_readable(&bucket, &new, &["a"]).await;
        assert_refused(Volume::open(&bucket, Some(&old)).await, "another key than");
    }
}

#[tokio::test]
async fn copy_of_a_server_replaces_outdated_and_lost_descriptors() {
    let (memory, [old, new]) = (Memory::new(|| ANSWERED), ["old", "new"].map(key_file));
    let bucket = bucket(&memory);
    let earlier = create_rotated(&memory, &old, &new).await;
    let copy = Volume::open_existing(&bucket, Some(&new)).await.unwrap().descriptor().unwrap();
    let open = |key| Volume::open_with(&bucket, Some(key), &copy, false);
    for left in [&earlier[..], &[]] {
        replace_descriptors(&memory, left);
        assert_refused(open(&old).await, "of this server's last start");
        let volume = open(&new).await.unwrap().unwrap();
        assert_eq!(descriptors(&memory), left, "only an owner writes");
        assert_eq!(volume.repair_descriptors(SERVER).await, Ok(Repair::Done));
        assert_eq!(descriptors(&memory).len(), 2);
        assert_refused(open(&old).await, "of this server's last start");
        assert_readable(&bucket, &new, &["a"]).await;
    }
    for at in 0..copy.len() {
        let mut corrupt = copy.to_vec();
        corrupt[at] ^= 1;
        let opened = Volume::open_with(&bucket, Some(&new), &corrupt, false).await;
        assert_refused(opened, "corrupt `bucket-volume`");
    }
    replace_descriptors(&memory, &earlier);
    let other = key_file("other");
    rotate_as_server(&bucket, &old, &other, &[]).await;
    write(&bucket, &other, "b").await;
    assert_refused(open(&new).await, "rotated separately");
    rotate_as_server(&bucket, &other, &new, &copy).await;
    assert_readable(&bucket, &new, &["a", "b"]).await;
    replace_descriptors(&memory, &[]);
    let second = Volume::create(&bucket, None, Contents::Backup, FileSystemId(8)).await;
    assert_refused(second, "has lost");
    memory.values.lock().clear();
    assert!(open(&new).await.unwrap().is_none());
}

#[tokio::test]
async fn repeating_a_lost_rotation_recovers_its_data_key() {
    let (memory, [old, new]) = (Memory::new(|| ANSWERED), ["old", "new"].map(key_file));
    let bucket = bucket(&memory);
    let earlier = create_rotated(&memory, &old, &new).await;
    let volume = Volume::open_existing(&bucket, Some(&new)).await.unwrap();
    let writer = GenerationWriter::new(&volume, GenerationId::default(), &Catalog::default(), None);
    writer.generation.write(&volume).await.unwrap();
    replace_descriptors(&memory, &earlier);
    let other = key_file("other");
    assert_refused(Volume::rotate_key(&bucket, &old, &other).await, "from before a rotation");
    Volume::rotate_key(&bucket, &old, &new).await.unwrap();
    assert_readable(&bucket, &new, &["a"]).await;
}

#[tokio::test]
async fn regression_several_lost_rotations_can_be_repeated() {
    let (memory, [old, new, last]) =
        (Memory::new(|| ANSWERED), ["old", "new", "last"].map(key_file));
    let bucket = bucket(&memory);
    let earlier = create_rotated(&memory, &old, &new).await;
    let between = [new.clone()];
    let repeat = || Volume::rotate_key_through(&bucket, &old, &between, &last);
    assert_refused(repeat().await, "--old-key-file");
    rotate_as_server(&bucket, &new, &last, &[]).await;
    write(&bucket, &last, "b").await;
    let volume = Volume::open_existing(&bucket, Some(&last)).await.unwrap();
    let writer = GenerationWriter::new(&volume, GenerationId::default(), &Catalog::default(), None);
    writer.generation.write(&volume).await.unwrap();
    replace_descriptors(&memory, &earlier);
    assert_refused(Volume::rotate_key(&bucket, &old, &new).await, "for each later key");
    for _repeated in 0..2 {
        repeat().await.unwrap();
        assert_readable(&bucket, &last, &["a", "b"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_rotations_to_different_keys_never_both_succeed_and_can_be_merged() {
    let [old, one, other] = ["old", "one", "other"].map(key_file);
    for slow in pairs(22) {
        let memory = Memory::new(|| ANSWERED);
        let bucket = bucket(&memory);
        create_backup(&bucket, Some(&old)).await;
        let rotate = async |link: Bucket, new, text: &'static str| {
            let is_done = Volume::rotate_key(&link, &old, new).await.is_ok();
            // Someone uses the key whatever the result.
            let Ok(Some(volume)) = Volume::open(&bucket, Some(new)).await else {
                return (is_done, None);
            };
            volume.put(text, text.into()).await.unwrap();
            (is_done, Some(text))
        };
        let (first, second) = tokio::join!(
            rotate(slow_link(&memory, slow.0, 1), &one, "a"),
            rotate(slow_link(&memory, slow.1, 2), &other, "b")
        );
        assert!(!(first.0 && second.0), "requests {slow:?} were slow");
        Volume::rotate_key(&bucket, &other, &one).await.unwrap();
        assert_readable(&bucket, &one, &Vec::from_iter(first.1.into_iter().chain(second.1))).await;
        assert_eq!(descriptors(&memory).len(), 2, "requests {slow:?} were slow");
    }
}

#[tokio::test(start_paused = true)]
async fn rotation_that_is_interrupted_at_any_request_can_be_repeated() {
    let [old, new] = ["old", "new"].map(key_file);
    for limit in (0..50).map(Duration::from_millis) {
        let bucket = bucket(&Memory::new(|| Fate::Answered(Duration::from_millis(2))));
        create_backup(&bucket, Some(&old)).await;
        write(&bucket, &old, "a").await;
        let _ = tokio::time::timeout(limit, Volume::rotate_key(&bucket, &old, &new)).await;
        Volume::rotate_key(&bucket, &old, &new).await.unwrap();
        assert_readable(&bucket, &new, &["a"]).await;
        assert_refused(Volume::open(&bucket, Some(&old)).await, "another key than");
    }
}

#[tokio::test(start_paused = true)]
async fn regression_late_requests_of_two_rotations_destroy_no_later_data_key() {
    let [old, new, last] = ["old", "new", "last"].map(key_file);
    for slow in pairs(22) {
        let memory = Memory::new(|| ANSWERED);
        let bucket = bucket(&memory);
        create_backup(&bucket, Some(&old)).await;
        let rotate = async |slow, delay_s| {
            Volume::rotate_key(&slow_link(&memory, slow, delay_s), &old, &new).await
        };
        let overtake = async {
            rotate(0, 1).await.unwrap();
            write(&bucket, &new, "a").await;
            Volume::rotate_key(&bucket, &new, &last).await.unwrap();
            write(&bucket, &last, "b").await;
        };
        let _ = tokio::join!(rotate(slow.0, 2), rotate(slow.1, 2), overtake);
        assert_readable(&bucket, &last, &["a", "b"]).await;
        assert_refused(Volume::open(&bucket, Some(&new)).await, "another key");
        let owner = Volume::open_existing(&bucket, Some(&last)).await.unwrap();
        owner.repair_descriptors(SERVER).await.unwrap();
        assert_eq!(descriptors(&memory).len(), 2, "requests {slow:?} were slow");
    }
}

#[tokio::test(start_paused = true)]
async fn regression_slow_creation_never_replaces_a_volume_that_was_created_meanwhile() {
    let create = async |link: Bucket| {
        let volume = Volume::create(&link, None, Contents::Backup, FileSystemId(7)).await?;
        Claim::default().write(&volume).await.map(|()| volume)
    };
    for slow in pairs(9) {
        let memory = Memory::new(|| ANSWERED);
        let links = (slow_link(&memory, slow.0, 1), slow_link(&memory, slow.1, 2));
        let (first, second) = tokio::join!(create(links.0), create(links.1));
        let found = Volume::open_existing(&bucket(&memory), None).await.unwrap();
        found.repair_descriptors(SERVER).await.unwrap();
        for created in [first, second] {
            let result = created.map(|volume| volume.id()).map_err(|error| error.code);
            assert!([Ok(found.id()), Err(Code::Unavailable)].contains(&result), "{slow:?}");
        }
    }
}

#[tokio::test]
async fn regression_descriptor_of_an_unused_volume_does_not_hide_the_loss_of_the_used_one() {
    let ([memory, raced], key) = ([(); 2].map(|()| Memory::new(|| ANSWERED)), key_file("key"));
    Volume::create(&bucket(&raced), Some(&key), Contents::Backup, FileSystemId(7)).await.unwrap();
    let bucket = bucket(&memory);
    let running = create(&bucket, Some(&key)).await;
    write(&bucket, &key, "a").await;
    raced.values.lock().retain(|key, _| !key.ends_with(".copy"));
    replace_descriptors(&memory, &descriptors(&raced));
    assert_refused(Volume::open(&bucket, Some(&key)).await, "has lost");
    assert_refused(Volume::rotate_key(&bucket, &key, &key_file("new")).await, "has lost");
    assert_eq!(running.repair_descriptors(SERVER).await, Ok(Repair::Done));
    assert_readable(&bucket, &key, &["a"]).await;
}

#[test]
fn regression_key_in_place_of_its_path_is_not_printed() {
    for key in ["5e".repeat(32), format!("{}=", "x/+A".repeat(11))] {
        assert!(!assert_refused(KeyFile::read(Path::new(&key)), "not the key").contains(&key));
    }
    assert_refused(KeyFile::read(Path::new("/missing/key")), "/missing/key");
}
