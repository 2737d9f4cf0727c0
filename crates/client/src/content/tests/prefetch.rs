//! Tests of prefetching.

use super::rig::{Rig, run};
use dfs_core::Ino;

/// A client that knows the attributes of these files, which hold their number as text.
async fn with_files(inos: &[u64]) -> Rig {
    let rig = Rig::new().await;
    for ino in inos {
        rig.fake.lock().put(*ino, ino.to_string().as_bytes());
        let attr = rig.fake.lock().attr(*ino);
        let mark = rig.fake.lock().mark();
        let metadata = &rig.client.metadata;
        metadata.store_attr(metadata.stamp(), &mark, attr);
    }
    rig
}

#[test]
fn files_fetched_together_cost_few_calls_and_reading_them_none() {
    run(async {
        let all: Vec<u64> = (100..110).collect();
        let rig = with_files(&all).await;
        rig.fake.lock().fit = 4;
        rig.fake.lock().files.remove(&103);
        let begun = rig.calls();
        rig.content
            .internals
            .prefetcher
            .fetch_all(all.iter().copied().map(Ino).collect())
            .await
            .unwrap();
        let batches = rig.fake.lock().asked_together.clone();
        assert_eq!(batches, [&all[..], &all[4..], &all[8..]], "the rest is requested again");
        assert_eq!(rig.calls() - begun, 3, "{:?}", rig.client.rpc.counts());
        for ino in all.iter().filter(|ino| **ino != 103) {
            let fh = rig.open(*ino, "r").await;
            assert_eq!(rig.content.read(fh, 0, 10).await.unwrap(), ino.to_string().as_bytes());
        }
        assert_eq!(rig.calls() - begun, 3, "{:?}", rig.client.rpc.counts());
    });
}

#[test]
fn file_that_is_opened_while_it_is_fetched_is_fetched_once() {
    run(async {
        let rig = with_files(&[100, 101]).await;
        rig.fake.lock().fit = 2;
        let begun = rig.calls();
        let fetch = rig.content.internals.prefetcher.fetch_all(vec![Ino(100), Ino(101)]);
        let read = async {
            let fh = rig.open(101, "r").await;
            rig.content.read(fh, 0, 10).await.unwrap()
        };
        let (fetched, read) = tokio::join!(fetch, read);
        fetched.unwrap();
        assert_eq!((read, rig.calls() - begun), (b"101".to_vec(), 1));
    });
}

#[test]
fn empty_reply_ends_the_prefetch() {
    run(async {
        let rig = with_files(&[100]).await;
        assert!(rig.content.internals.prefetcher.fetch_all(vec![Ino(100)]).await.is_err());
        let fh = rig.open(100, "r").await;
        assert_eq!(rig.content.read(fh, 0, 10).await.unwrap(), b"100", "the claim is released");
    });
}

#[test]
fn files_in_file_stores_are_fetched_concurrently() {
    run(async {
        let rig = with_files(&[100, 101, 102]).await;
        rig.fake.lock().fit = 3;
        rig.fake.lock().concurrent_reads = 3;
        let fetch = rig.content.internals.prefetcher.fetch_all([100, 101, 102].map(Ino).into());
        let fetch = tokio::spawn(fetch);
        rig.until("three reads are in flight", |rig| rig.fake.lock().reads == 3).await;
        fetch.await.unwrap().unwrap();
        let begun = rig.calls();
        let fh = rig.open(102, "r").await;
        let read = rig.content.read(fh, 0, 10).await.unwrap();
        assert_eq!((read, rig.calls() - begun), (b"102".to_vec(), 0));
    });
}

#[test]
fn outdated_file_is_prefetched_and_its_open_waits_for_that() {
    run(async {
        let rig = with_files(&[100]).await;
        rig.fake.lock().fit = 1;
        let fh = rig.open(100, "r").await;
        assert_eq!(rig.content.read(fh, 0, 10).await.unwrap(), b"100");
        rig.content.release(fh).unwrap();
        rig.fake.lock().put(100, b"changed");
        rig.promise(100);
        let begun = rig.calls();
        let fetch = rig.content.internals.prefetcher.fetch_all(vec![Ino(100)]);
        let read = async {
            let fh = rig.open(100, "r").await;
            rig.content.read(fh, 0, 10).await.unwrap()
        };
        let (read, fetched) = tokio::join!(read, fetch);
        fetched.unwrap();
        assert_eq!((read, rig.calls() - begun), (b"changed".to_vec(), 1));
        assert_eq!(rig.fake.lock().asked_together, [[100]]);
    });
}
