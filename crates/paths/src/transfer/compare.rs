//! Finds the targets that already have the data of their sources.
//!
//! Equal sizes and times prove nothing, because npm packages and reproducible archives give all
//! files one time. Only one digest of each file crosses the network. A file that cannot be read
//! counts as different, so that the copy reports the error.

use super::reading;
use crate::client::{Client, Task, local_digests};
use crate::failure::{Failure, Result, joined};
use dfs_core::Ino;
use dfs_core::attr::Attr;
use dfs_core::limits::BATCH_FILES;
use dfs_proto::blocks::{self, Digest};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};

/// Requests in flight, each of which occupies a local thread too.
const REQUESTS: usize = 8;

/// For each local file, whether the server's file has its data.
pub(super) async fn local_with_remote(
    client: &Client,
    pairs: Vec<(&Path, &Attr)>,
) -> Result<Vec<bool>> {
    let owned = |(path, attr): (&Path, &Attr)| (path.to_owned(), attr.ino, attr.size);
    let pairs = Vec::from_iter(pairs.into_iter().map(owned));
    let compare = |batch: Vec<(PathBuf, Ino, u64)>| {
        let client = client.clone();
        async move {
            let files = Vec::from_iter(batch.iter().map(|(_, ino, _)| *ino));
            let local = dfs_threads::spawn_blocking(move || {
                Vec::from_iter(batch.iter().map(|(path, _, size)| local_digest(path, *size)))
            });
            let remote = client.transfers().file_digests(&files, false).await?;
            Ok(joined(local.await).into_iter().zip(remote).map(is_equal).collect())
        }
    };
    in_batches(pairs, BATCH_FILES, compare).await
}

/// For each pair of files on the server, whether they have the same data. The server does not read
/// the data that they share.
pub(super) async fn remote_pairs(client: &Client, pairs: Vec<[Ino; 2]>) -> Result<Vec<bool>> {
    let compare = |batch: Vec<[Ino; 2]>| {
        let client = client.clone();
        async move {
            let mut equal = vec![false; batch.len()];
            for of_layout in [true, false] {
                let open = Vec::from_iter((0..batch.len()).filter(|at| !equal[*at]));
                let files = Vec::from_iter(open.iter().flat_map(|at| batch[*at]));
                let digests = client.transfers().file_digests(&files, of_layout).await?;
                for (at, [one, other]) in open.into_iter().zip(digests.as_chunks().0) {
                    equal[at] = is_equal((*one, *other));
                }
            }
            Ok(equal)
        }
    };
    in_batches(pairs, BATCH_FILES / 2, compare).await
}

async fn in_batches<T, F>(
    all: Vec<T>,
    batch_len: usize,
    compare: impl Fn(Vec<T>) -> F,
) -> Result<Vec<bool>>
where
    F: Future<Output = dfs_core::Result<Vec<bool>>> + Send + 'static,
{
    let (mut all, mut running, mut equal) = (all.into_iter(), VecDeque::new(), Vec::new());
    loop {
        while running.len() < REQUESTS && all.len() > 0 {
            running.push_back(Task::spawn(compare(all.by_ref().take(batch_len).collect())));
        }
        let Some(mut first) = running.pop_front() else { return Ok(equal) };
        let failure = |error| Failure::of_server("cannot compare the existing files", &error);
        equal.extend(first.join().await.map_err(failure)?);
    }
}

fn is_equal((one, other): (Option<Digest>, Option<Digest>)) -> bool {
    one.is_some() && one == other
}

fn local_digest(path: &Path, size: u64) -> Option<Digest> {
    let file = reading::open(path).ok()?;
    let digests = local_digests(&file, size, blocks::block_bytes(size)?).ok()?;
    (file.metadata().ok()?.len() == size).then(|| blocks::file_digest(&digests))
}
