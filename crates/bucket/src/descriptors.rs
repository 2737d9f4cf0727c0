//! Finds the descriptors below a prefix, and selects the current one: that with all data keys.
//!
//! There are several only during a rotation, and after concurrent or late writes.

use crate::descriptor::{Descriptor, Name, PREFIX, directory};
use crate::{Bucket, KeyFile, is_unreadable};
use dfs_core::{Code, Result};
use futures_util::future::try_join_all;
use std::collections::BTreeSet;
use std::future::ready;

/// A rotation can delete a descriptor between the listing and the read.
const LISTINGS_MAX: usize = 3;
pub(crate) const OTHER_VOLUME: &str = "now holds another volume";
pub(crate) const LOST_DESCRIPTOR: &str = "has data of dfs, but has lost its keys `dfs-volume.*`: \
    restore them, start its server if it has one, or use a new prefix";

/// One key of a descriptor.
struct Entry {
    key: String,
    name: Name,
    value: Result<Descriptor>,
}

/// The descriptors of one volume.
pub(crate) struct Descriptors<'a> {
    bucket: &'a Bucket,
    entries: Vec<Entry>,
}

impl<'a> Descriptors<'a> {
    /// Reads those of the volume that the prefix holds. `known` is the volume that the caller has
    /// used, whose descriptors may be lost.
    pub(crate) async fn read(bucket: &'a Bucket, known: Option<u64>) -> Result<Descriptors<'a>> {
        let mut listings = 1;
        loop {
            match read_entries(bucket, known).await {
                Err(error) if error.code == Code::NotFound && listings < LISTINGS_MAX => {}
                entries => return Ok(Descriptors { bucket, entries: entries? }),
            }
            listings += 1;
        }
    }

    /// Treats one that is not in the bucket as one of them.
    pub(crate) fn add(&mut self, copy: Descriptor) {
        let (name, [key, _]) = (copy.name(), copy.name().keys());
        self.entries.push(Entry { key, name, value: Ok(copy) });
    }

    pub(crate) fn intact(&self) -> impl Iterator<Item = &Descriptor> {
        self.entries.iter().flat_map(|entry| &entry.value)
    }

    /// Whether they belong to another volume.
    pub(crate) fn are_foreign_to(&self, volume: u64) -> bool {
        self.entries.iter().any(|entry| entry.name.volume != volume)
    }

    /// The one with the most data keys. Fails if there are only corrupt ones.
    pub(crate) fn newest(&self) -> Result<Option<Descriptor>> {
        match self.intact().max_by_key(|it| it.key_ids.len()) {
            Some(newest) => Ok(Some(newest.clone())),
            None => self.entries.first().map(|entry| entry.value.clone()).transpose(),
        }
    }

    /// The current one. Fails with `Invalid` if `key_file` opens only another one.
    pub(crate) fn current(&self, key_file: Option<&KeyFile>) -> Result<Option<Descriptor>> {
        let readable = self.intact().filter(|it| it.keys(key_file).is_ok());
        match readable.max_by_key(|it| it.key_ids.len()) {
            Some(found) => self.require_included_in(found).map(|()| Some(found.clone())),
            None => self.newest(),
        }
    }

    /// Fails with `Invalid` if one of them has a data key that `own` lacks.
    pub(crate) fn require_included_in(&self, own: &Descriptor) -> Result<()> {
        let Some(other) = self.intact().find(|it| !own.includes(it.name())) else {
            return Ok(());
        };
        let advice = match other.includes(own.name()) {
            true => "was rotated to another key file: use that, or repeat that rotation",
            false => "was also rotated to another key: keep both, and rotate from one to the other",
        };
        let [key, copy] = other.name().keys();
        Err(self.bucket.invalid(&format!(
            "{advice}. If the other key file is lost for good, move `{key}` and `{copy}` out of \
             the prefix; data that was written with the lost file stays unreadable"
        )))
    }

    /// Whether both keys of `descriptor` are intact.
    pub(crate) fn is_complete(&self, descriptor: &Descriptor) -> bool {
        let is_intact = |key| self.entries.iter().any(|it| it.key == key && it.value.is_ok());
        descriptor.name().keys().into_iter().all(is_intact)
    }

    /// Writes `descriptor` unless it is complete, and returns whether it did.
    pub(crate) async fn complete(&self, descriptor: &Descriptor) -> Result<bool> {
        if self.is_complete(descriptor) {
            return Ok(false);
        }
        descriptor.write(self.bucket).await.map(|()| true)
    }

    /// Deletes those that `own` replaces. The caller has decrypted `own`, and the bucket has its
    /// data keys.
    pub(crate) async fn delete_older_than(&self, own: &Descriptor) -> Result<()> {
        let older = self.entries.iter().filter(|it| it.name != own.name() && own.includes(it.name));
        self.bucket.delete(&Vec::from_iter(older.map(|entry| entry.key.clone()))).await
    }
}

/// The keys of the descriptors in a directory, of all volumes.
pub(crate) async fn list(bucket: &Bucket, directory: &str) -> Result<Vec<(Name, String)>> {
    let mut found = Vec::new();
    let add = |page: Vec<(String, u64)>| {
        let keys = page.into_iter().map(|(rest, _)| format!("{PREFIX}{rest}"));
        found
            .extend(keys.filter_map(|key| Some((Name::parse(&key)?, format!("{directory}{key}")))));
        ready(Ok(()))
    };
    bucket.list_all(&format!("{directory}{PREFIX}"), add).await?;
    Ok(found)
}

async fn read_entries(bucket: &Bucket, known: Option<u64>) -> Result<Vec<Entry>> {
    let mut listed = list(bucket, "").await?;
    let volumes = listed.iter().map(|(name, _)| name.volume).collect();
    let Some(volume) = select_volume(bucket, volumes, known).await? else { return Ok(Vec::new()) };
    listed.extend(list(bucket, &directory(volume)).await?);
    listed.retain(|(name, _)| name.volume == volume);
    if listed.is_empty() && known.is_none() {
        return Err(bucket.invalid(LOST_DESCRIPTOR));
    }
    // Concurrently, because only the success of another read shows that one is unreadable.
    let read = |(name, key): (Name, String)| async move {
        let value = match bucket.get(&key, None).await {
            Err(error) if is_unreadable(&error) => Err(error),
            value => Descriptor::open(&key, value?).map_err(|why| bucket.corrupt(&key, why)),
        };
        Ok(Entry { key, name, value })
    };
    try_join_all(listed.into_iter().map(read)).await
}

/// A creation that lost a race or timed out leaves the descriptor of a volume without data.
async fn select_volume(
    bucket: &Bucket,
    mut volumes: BTreeSet<u64>,
    known: Option<u64>,
) -> Result<Option<u64>> {
    let default = known.filter(|id| volumes.contains(id)).or(volumes.first().copied());
    volumes.extend(known);
    if known.is_some() && volumes.len() == 1 {
        return Ok(known);
    }
    let mut used = Vec::new();
    for id in volumes {
        used.extend(find_data(bucket, Some(id)).await?);
    }
    match used[..] {
        [] if known.is_none() => Ok(find_data(bucket, None).await?.or(default)),
        [] => Ok(default),
        [only] => Ok(Some(only)),
        [one, other, ..] => Err(bucket.invalid(&format!(
            "{OTHER_VOLUME} too: move the keys with {:016x} in their names to a prefix of their own",
            if known == Some(other) { one } else { other }
        ))),
    }
}

/// This volume, or any, if the bucket has a key in its directory.
pub(crate) async fn find_data(bucket: &Bucket, volume: Option<u64>) -> Result<Option<u64>> {
    let start = volume.map_or("dfs-".into(), directory);
    let volume_of = |(rest, _): &(String, u64)| {
        let key = format!("{start}{rest}");
        let (digits, _) = key.strip_prefix("dfs-")?.split_once('/')?;
        u64::from_str_radix(digits, 16).ok().filter(|id| key.starts_with(&directory(*id)))
    };
    let mut token = None;
    loop {
        // A page may be empty although more follow.
        let page = bucket.list(&start, token).await?;
        match (page.keys.iter().find_map(volume_of), page.next) {
            (None, Some(next)) => token = Some(next),
            (found, _) => return Ok(found),
        }
    }
}
