//! What a generation uploads, and how it replaces damaged packs.

use super::{ANSWERED, bucket, create};
use crate::memory::{Fate, Memory};
use crate::*;
use dfs_core::Result;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// A database with this many different rows of 2 KiB.
fn database(dir: &Path, rows: u64) -> PathBuf {
    let sql = format!(
        "CREATE TABLE t (k INTEGER PRIMARY KEY, v);
         WITH n(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM n WHERE k < {rows})
         INSERT INTO t SELECT k, printf('%2048d', k) FROM n"
    );
    rusqlite::Connection::open(dir.join("db")).unwrap().execute_batch(&sql).unwrap();
    dir.join("db")
}

/// Begins the generation of a new process, which knows only what the bucket has.
async fn begin(volume: &Volume, term: u64) -> Result<GenerationWriter<'_>> {
    let catalog = Catalog::read(volume).await?;
    let previous = match catalog.generations.last() {
        Some(id) => Some(Generation::read(volume, *id).await?),
        None => None,
    };
    let id = GenerationId { owner: Owner { term, start: 0 }, number: 1, time_s: 0 };
    Ok(GenerationWriter::new(volume, id, &catalog, previous.as_ref()))
}

/// Completes a generation, and requires that it can be restored.
async fn finish(writer: &mut GenerationWriter<'_>, volume: &Volume, path: &Path) -> Result<()> {
    writer.add_database(path).await?;
    writer.generation.write(volume).await?;
    EndMarker::default().write(volume, writer.generation.id().owner).await?;
    let copy = path.with_file_name("copy");
    writer.generation.download(volume, &copy).await?;
    let digests = |path| dfs_proto::backup::delta::Database::open(path).unwrap().digests().unwrap();
    assert!(digests(&copy) == digests(path));
    Ok(())
}

fn packs(memory: &Memory) -> Vec<String> {
    memory.values.lock().keys().filter(|key| key.contains("/packs/")).cloned().collect()
}

#[tokio::test]
async fn regression_scattered_changes_upload_few_packs() -> Result<()> {
    let (memory, dir) = (Memory::new(|| ANSWERED), tempfile::tempdir().unwrap());
    let (volume, path) = (create(&bucket(&memory), None).await, database(dir.path(), 4000));
    finish(&mut begin(&volume, 1).await?, &volume, &path).await?;
    let change = "UPDATE t SET v = 'changed' WHERE k % 800 = 400";
    rusqlite::Connection::open(&path).unwrap().execute_batch(change).unwrap();
    let mut second = begin(&volume, 2).await?;
    finish(&mut second, &volume, &path).await?;
    assert!((1..second.all_bytes / 8).contains(&second.new_bytes), "{}", second.new_bytes);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn regression_interrupted_generations_add_up() -> Result<()> {
    let (left, dir) = (Arc::new(AtomicI64::new(i64::MAX)), tempfile::tempdir().unwrap());
    let budget = left.clone();
    let memory = Memory::new(move || match budget.fetch_sub(1, Ordering::Relaxed) {
        1.. => ANSWERED,
        _ => Fate::Refused,
    });
    let (volume, path) = (create(&bucket(&memory), None).await, database(dir.path(), 1000));
    // The link fails after ten packs of each attempt.
    for term in 1.. {
        assert!(term < 8, "the attempts do not add up");
        left.store(i64::MAX, Ordering::Relaxed);
        let mut writer = begin(&volume, term).await?;
        left.store(10, Ordering::Relaxed);
        if writer.add_database(&path).await.is_ok() {
            assert!(term > 1);
            break;
        }
    }
    left.store(i64::MAX, Ordering::Relaxed);
    let (all, mut last) = (packs(&memory), begin(&volume, 8).await?);
    finish(&mut last, &volume, &path).await?;
    assert_eq!((last.new_bytes, last.generation.pack_ids().count()), (0, all.len()));
    Ok(())
}

#[tokio::test]
async fn pack_that_a_deletion_may_reach_or_that_is_corrupt_is_not_continued() -> Result<()> {
    let (memory, dir) = (Memory::new(|| ANSWERED), tempfile::tempdir().unwrap());
    let (volume, path) = (create(&bucket(&memory), None).await, database(dir.path(), 1));
    begin(&volume, 1).await?.add_database(&path).await?;
    begin(&volume, 2).await?.generation.write(&volume).await?;
    let mut after_generation = begin(&volume, 3).await?;
    after_generation.add_database(&path).await?;
    assert_eq!(after_generation.new_bytes, after_generation.all_bytes);
    for key in packs(&memory) {
        memory.values.lock().insert(key, vec![7; 1000].into());
    }
    let mut verifying = begin(&volume, 4).await?;
    verifying.verify_shared().await?;
    finish(&mut verifying, &volume, &path).await
}

#[tokio::test(start_paused = true)]
async fn regression_unreadable_pack_is_found_and_replaced() -> Result<()> {
    let (memory, dir) = (Memory::new(|| ANSWERED), tempfile::tempdir().unwrap());
    let (volume, path) = (create(&bucket(&memory), None).await, database(dir.path(), 100));
    let mut first = begin(&volume, 1).await?;
    finish(&mut first, &volume, &path).await?;
    let catalog = Catalog::read(&volume).await?;
    first.generation.verify_sample(&volume, &catalog, 0).await?;
    memory.set_unreadable(&packs(&memory)[0]);
    let error = first.generation.verify_sample(&volume, &catalog, 0).await.unwrap_err();
    assert!(is_unreadable(&error), "{error}");
    let mut second = begin(&volume, 2).await?;
    second.verify_sample(0).await?;
    assert_eq!(second.corrupt_packs(), 1);
    finish(&mut second, &volume, &path).await?;
    first.generation.verify_sample(&volume, &catalog, 0).await
}

#[tokio::test(start_paused = true)]
async fn regression_unreadable_descriptor_or_marker_counts_as_corrupt() -> Result<()> {
    let memory = Memory::new(|| ANSWERED);
    let volume = create(&bucket(&memory), None).await;
    EndMarker::default().write(&volume, Owner::default()).await?;
    let keys = Vec::from_iter(memory.values.lock().keys().cloned());
    let lost =
        keys.iter().filter(|key| key.contains("/markers/") || key.starts_with("p/dfs-volume"));
    lost.for_each(|key| memory.set_unreadable(key));
    let volume = Volume::open_existing(&bucket(&memory), None).await?;
    assert!(!Catalog::read_with_markers(&volume).await?.has_marker(Owner::default()));
    assert_eq!(volume.repair_descriptors(None).await?, Repair::Done);
    assert!(volume.has_both_descriptors().await?);
    Ok(())
}
