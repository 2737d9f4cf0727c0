//! Ties metadata to one volume, and decides which server may change that volume.

use super::Mirror;
use crate::nameserver::NameServer;
use crate::nameserver::committer::Scope;
use crate::nameserver::namespace::history;
use crate::storage::metadata::number_names::{
    BUCKET_FILLED, BUCKET_HOME, BUCKET_KEY, BUCKET_VOLUME,
};
use crate::storage::metadata::{Batch, MetaStore};
use crate::storage::objects::BucketObjects;
use dfs_bucket::{Bucket, Catalog, Claim, Contents, Owner, Repair, Volume};
use dfs_core::bucket::{Candidate, LastOwner, Ownership, ownership};
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

pub(crate) const WRONG_PLACE: &str = "does not hold the file data of this file system: check the \
    name, the prefix and AWS_ENDPOINT_URL";
const LACKS_KEY: &str = "has lost the last rotation of its key, or that was interrupted: pass its \
    new key as --key-file and its old one as --old-key-file";
const IS_BACKUP: &str = "holds a backup: `dfs restore` reads it, and a server needs its own prefix";

/// Fails with `Invalid` unless `store` may be served with this bucket, or without one. `volume` is
/// what the bucket holds. Must precede any change to `store`.
pub(crate) fn check(
    store: &dyn MetaStore,
    bucket: Option<&Bucket>,
    volume: Option<&Volume>,
) -> Result<()> {
    let id = history::stored_id(store)?;
    // Empty metadata may have no tables to read.
    let bound = if id.is_some() { number(store, BUCKET_VOLUME)? } else { None };
    let data_key = if bound.is_some() { number(store, BUCKET_KEY)? } else { None };
    let Some(location) = bucket.map(Bucket::location) else {
        require!(
            bound.is_none(),
            Invalid,
            "the file data of this file system is in a bucket: pass --bucket"
        );
        return Ok(());
    };
    let why = match (volume, id) {
        (Some(volume), _) if volume.contents() == Contents::Backup => IS_BACKUP.into(),
        (Some(volume), None) => return Err(refuse_empty(volume)),
        (Some(volume), Some(id)) if volume.file_system() != id => {
            format!(
                "holds file system {}, but the metadata is of file system {id}",
                volume.file_system()
            )
        }
        (volume, _) if bound.is_some() && bound != volume.map(Volume::id) => WRONG_PLACE.into(),
        (Some(volume), _) if data_key.is_some_and(|id| !volume.has_data_key(id)) => {
            LACKS_KEY.into()
        }
        _ => return Ok(()),
    };
    fail!(Invalid, "{location} {why}; nothing was changed")
}

/// The error for a start with empty metadata on a volume that exists.
pub(crate) fn refuse_empty(volume: &Volume) -> FsError {
    let (location, id) = (volume.bucket().location(), volume.file_system());
    if volume.contents() == Contents::Backup {
        return FsError::new(Code::Invalid, format!("{location} {IS_BACKUP}"));
    }
    let text = format!(
        "{location} holds file system {id}, but the metadata is empty; nothing was changed. \
         `dfs restore {} NEW_DIR` gets it back, and a new file system needs a new prefix",
        dfs_core::text::quote(location.to_string())
    );
    FsError::new(Code::Invalid, text)
}

/// Fails with `Invalid` if files need objects that only file stores or another name server's disk
/// can have. This server could neither serve nor upload them.
pub(crate) fn check_objects_are_local(
    store: &dyn MetaStore,
    objects: &BucketObjects,
) -> Result<()> {
    if store.inodes()? == 0 || number(store, BUCKET_FILLED)?.is_some() {
        return Ok(());
    }
    let mut missing = 0;
    store.each_object(&mut |name| {
        let is_here = objects.local().file_len(name).is_ok_and(|len| len.is_some());
        missing += u64::from(!is_here && !objects.size(name).is_ok_and(|bytes| bytes > 0));
    })?;
    require!(
        missing == 0,
        Invalid,
        "{missing} objects are not in this data directory; nothing was changed. Let the name server \
         that has them finish its upload. File stores cannot upload: restore a backup into one data \
         directory, and start that with --bucket"
    );
    Ok(())
}

fn number(store: &dyn MetaStore, name: &str) -> Result<Option<u64>> {
    Ok(store.number(name)?.filter(|number| *number != 0))
}

/// The server that asks for a volume.
#[derive(Clone, Copy, Default)]
pub struct Claimant {
    /// Identifies the place of its metadata.
    pub home: u64,
    /// The number that `--adopt` names.
    pub adopt: Option<u64>,
    /// The number that adopts a bucket which has lost all claims.
    pub number: u64,
    /// The same at its next start.
    pub next_number: u64,
}

impl Claimant {
    fn number_to_adopt(self, catalog: &Catalog) -> u64 {
        catalog.head().map_or(self.next_number, |head| head.owner.term)
    }
}

fn decide(server: &NameServer, catalog: &Catalog, claimant: Claimant) -> Result<Ownership> {
    let (head, store) = (catalog.head(), &*server.store);
    let checkpoint =
        head.map(|head| server.history.last_checkpoint(head.owner.start)).transpose()?;
    let candidate = Candidate {
        is_bound: number(store, BUCKET_VOLUME)?.is_some(),
        is_at_home: number(store, BUCKET_HOME)? == Some(claimant.home),
        checkpoint: checkpoint.flatten(),
        adopt: claimant.adopt,
        adopts_unowned: claimant.adopt == Some(claimant.number),
    };
    let last = head.map(|Claim { owner, seq }| LastOwner {
        term: owner.term,
        seq,
        is_end_known: catalog.has_marker(owner),
    });
    Ok(ownership(last, candidate))
}

/// Fails with `Invalid` if [`attach`] would not claim the volume, whose key is to be replaced.
pub(crate) async fn require_ownership(
    server: &NameServer,
    volume: &Volume,
    claimant: Claimant,
) -> Result<()> {
    let catalog = Catalog::read_with_markers(volume).await?;
    require!(
        decide(server, &catalog, claimant)? != Ownership::ReadOnly,
        Invalid,
        "only the owner can replace the key: {}",
        describe_owner(volume, claimant.number_to_adopt(&catalog))
    );
    Ok(())
}

/// Attaches the volume and claims it if that is safe. Otherwise the file system is read-only.
pub async fn attach(
    server: &Arc<NameServer>,
    volume: Volume,
    claimant: Claimant,
) -> Result<Arc<Mirror>> {
    let objects = server.objects.bucket().ok_or(FsError::from(Code::NotSupported))?.clone();
    let (catalog, store) = (Catalog::read_with_markers(&volume).await?, &*server.store);
    match decide(server, &catalog, claimant)? {
        // A later owner may have rotated the key before the claims were lost.
        Ownership::Claim if catalog.head().is_none() => {
            volume.require_current_keys(&catalog).await?
        }
        Ownership::Claim => {}
        Ownership::ClaimRolledBack => {
            volume.require_current_keys(&catalog).await?;
            let reason = "the bucket may have changes that the adopted metadata lacks";
            server.history.suspend_deletion(reason).await?;
        }
        Ownership::ReadOnly => {
            let adopt = claimant.number_to_adopt(&catalog);
            server.history.refuse_changes(describe_owner(&volume, adopt));
            objects.attach(volume, number(store, BUCKET_FILLED)?.is_none());
            return Mirror::new(server.clone(), objects, None).map(Arc::new);
        }
    }
    let data_key = volume.data_key().into();
    let is_key_new = number(store, BUCKET_KEY)?.is_some_and(|last| last != data_key);
    let numbers =
        [(BUCKET_VOLUME, volume.id()), (BUCKET_HOME, claimant.home), (BUCKET_KEY, data_key)];
    let numbers = numbers.map(|(name, value)| (name.into(), value)).into();
    Box::pin(server.commit_rows(Batch { numbers, ..Batch::default() })).await?;
    let position = server.history.identity().position;
    let claim = Claim { owner: catalog.next_owner(position.start), seq: position.seq };
    match volume.repair_descriptors(Some(claim.owner)).await? {
        Repair::Superseded(_) => fail!(Unavailable, "another server has just claimed the bucket"),
        Repair::Done if !is_key_new => tracing::warn!("{}", super::DESCRIPTORS_REPAIRED),
        Repair::Done | Repair::Unneeded => {}
    }
    claim.write(&volume).await?;
    objects.attach(volume, false);
    server.activity.changes.start(Scope::All);
    Mirror::new(server.clone(), objects, Some(claim)).map(Arc::new)
}

/// Makes the file system read-only, because `owner` may change and delete its objects.
pub(super) fn refuse_changes(server: &NameServer, volume: &Volume, owner: Owner) {
    server.history.refuse_changes(describe_owner(volume, owner.term));
}

fn describe_owner(volume: &Volume, adopt: u64) -> String {
    format!(
        "{} belongs to another copy of this file system; if that is gone for good, restart this \
         server with `--adopt {adopt}`",
        volume.bucket().location()
    )
}
