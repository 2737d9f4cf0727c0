//! Keeps two rotations to different keys from both succeeding, without a conditional write.
//!
//! Each one writes a marker and then lists the markers, so at least one sees the other. A marker is
//! encrypted with its new key, so that it does not block the repetition of its own rotation.

use crate::descriptor::{Descriptor, invalid};
use crate::{Bucket, KeyFile, stored};
use dfs_core::{Code, Result};

/// Writes `next`, which `new` opens, unless another rotation of `current` has begun.
pub(crate) async fn replace(
    bucket: &Bucket,
    current: &Descriptor,
    next: &Descriptor,
    new: &KeyFile,
) -> Result<()> {
    let prefix = format!("dfs-{:016x}/rotations/{}/", next.id, next.rotations.len());
    let marker = format!("{prefix}{}", next.rotations.last().unwrap_or(&0));
    bucket.put(&marker, stored::seal(&new.keys(), &marker, &[])?).await?;
    let mut checked = check(bucket, &prefix, current, new).await;
    // After a failure the marker stays, because the write may still arrive.
    if checked.is_ok() && !next.write_new(bucket).await? {
        // A rotation to the same key has passed the marker, and has its own data key.
        let why = "was rotated by another run meanwhile: keep both keys, and repeat this rotation";
        checked = Err(invalid(bucket, why));
    }
    // A marker that is left changes nothing about the key that the bucket needs now.
    let _ = bucket.delete(&[marker]).await;
    checked
}

async fn check(bucket: &Bucket, prefix: &str, current: &Descriptor, new: &KeyFile) -> Result<()> {
    for (name, _) in bucket.list(prefix, None).await?.keys {
        let marker = format!("{prefix}{name}");
        let value = match bucket.get(&marker, None).await {
            Err(error) if error.code == Code::NotFound => continue,
            value => value?,
        };
        if stored::open(&new.keys(), &marker, value).is_err() {
            let why = format!(
                "is being rotated to another key, so this rotation has changed nothing. If the \
                 other one was interrupted, repeat it or delete `{marker}`"
            );
            return Err(invalid(bucket, &why));
        }
    }
    // A rotation that has finished has no marker.
    match Descriptor::read(bucket).await? {
        Some(found) if found.rotations == current.rotations => Ok(()),
        _ => Err(invalid(bucket, "was rotated meanwhile, so this rotation has changed nothing")),
    }
}
