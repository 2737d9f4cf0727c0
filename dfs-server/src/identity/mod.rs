//! The identity checks of a starting name server (`docs/admin/safety.md`).
//!
//! The object directory and the coordination service are witnesses: each records the file system
//! and the last position that a leader published. They are compared with the metadata before the
//! leader epoch is raised, so a name server never fences or changes another file system.

use crate::coordination::{Key, Oracle};
use crate::nameserver::namespace::history;
use crate::storage::datadir::{self, DataDir};
pub use crate::storage::identity::{Abandon, IdentityFile};
use crate::storage::metadata::MetaStore;
use crate::storage::objects::{Entry, ObjectStore};
use crate::storage::{disk, identity as file};
use dfs_core::identity::{FileSystemId, Identity, Verdict};
use dfs_core::{Code, FsError, Result};
use std::collections::BTreeSet;
use std::fs;

const COORDINATION: &str = "the ZooKeeper path";

/// The places in which a leader publishes its position.
#[derive(Clone)]
pub struct IdentityRecords {
    objects: ObjectStore,
    oracle: Oracle,
}

/// What the witnesses have recorded.
#[derive(Clone, Debug, Default)]
pub struct RecordedIdentities {
    /// Each record, with a description of its place.
    records: Vec<(String, Identity)>,
    /// A place that a name server has used before, perhaps one that recorded no identity.
    used: Option<String>,
}

impl IdentityRecords {
    /// The witnesses of a name server with these local objects and this coordination service.
    pub fn new(objects: ObjectStore, oracle: Oracle) -> IdentityRecords {
        IdentityRecords { objects, oracle }
    }

    /// The record in the object directory.
    pub fn file(&self) -> IdentityFile {
        IdentityFile::of(&self.objects)
    }

    /// Reads all records.
    pub async fn read(&self) -> Result<RecordedIdentities> {
        let local = format!("object directory {}", self.objects.dir().display());
        let mut recorded = RecordedIdentities::default();
        recorded.records.extend(self.file().read()?.map(|identity| (local.clone(), identity)));
        let place = match &self.oracle {
            Oracle::Alone(dir) => format!("data directory {}", dir.display()),
            Oracle::Shared(_) => {
                let text = self.oracle.read(Key::Identity).await?;
                let identity = text.and_then(|text| file::decode(&text, COORDINATION));
                recorded.records.extend(identity.map(|identity| (COORDINATION.into(), identity)));
                COORDINATION.into()
            }
        };
        if self.oracle.read(Key::Maxver).await?.is_some() {
            recorded.used = Some(place);
        } else if self.objects.list().any(|entry| matches!(entry, Ok(Entry::Object { .. }))) {
            recorded.used = Some(local);
        }
        Ok(recorded)
    }

    /// Records a position in the coordination service, if name servers share one.
    pub async fn publish_shared(&self, identity: Identity) -> Result<()> {
        match self.oracle {
            Oracle::Alone(_) => Ok(()),
            Oracle::Shared(_) => self.oracle.write(Key::Identity, &file::encode(identity)).await,
        }
    }
}

impl RecordedIdentities {
    /// Whether a name server has run with these witnesses before.
    pub fn is_used(&self) -> bool {
        self.used.is_some() || !self.records.is_empty()
    }

    /// Compares the records with the metadata. Returns the reason if deletion must be suspended.
    /// Fails with `Invalid` if the metadata is empty or of another file system, unless `abandon`
    /// names the recorded one.
    pub fn verify(
        &self,
        store: &dyn MetaStore,
        abandon: Option<Abandon>,
    ) -> Result<Option<String>> {
        let id = history::stored_id(store)?;
        let found = match id {
            Some(id) => format!("the metadata is of file system {id}"),
            None => "the metadata is empty".to_owned(),
        };
        let mut suspend = None;
        for (place, recorded) in &self.records {
            // Empty metadata may have no tables to read.
            let verdict = id.map(|id| history::check(store, Some(id), *recorded)).transpose()?;
            match verdict.unwrap_or(Verdict::Foreign) {
                Verdict::Same => {}
                Verdict::Behind => suspend = Some(rolled_back(place, *recorded)),
                Verdict::Foreign => {
                    suspend = Some(mismatch(place, Some(recorded.id), &found, abandon)?);
                }
            }
        }
        match &self.used {
            Some(place) if id.is_none() && self.records.is_empty() => {
                mismatch(place, None, &found, abandon).map(Some)
            }
            _ => Ok(suspend),
        }
    }

    /// For a single server whose objects have no identity record: fails with `Invalid` if both the
    /// metadata and the object directory have objects, and none in common.
    pub fn verify_contents(
        &self,
        store: &dyn MetaStore,
        objects: &ObjectStore,
        abandon: Option<Abandon>,
    ) -> Result<Option<String>> {
        if !self.records.is_empty() {
            return Ok(None);
        }
        let mut stored = BTreeSet::new();
        for entry in objects.list() {
            if let Entry::Object { name, .. } = entry? {
                stored.insert(name);
            }
        }
        let (mut has_references, mut agrees) = (false, stored.is_empty());
        if !agrees {
            store.each_object(&mut |name| {
                has_references = true;
                agrees |= stored.contains(&name);
            })?;
        }
        if agrees || !has_references {
            return Ok(None);
        }
        let place = format!("object directory {}", objects.dir().display());
        mismatch(&place, None, "the metadata refers to none of its objects", abandon).map(Some)
    }
}

/// Describes a position that the metadata lacks.
pub fn rolled_back(place: &str, recorded: Identity) -> String {
    let position = recorded.position;
    format!(
        "the metadata was rolled back: it lacks position {position}, which {place} has recorded"
    )
}

/// Fails with `Invalid` unless the administrator has abandoned the file system that `place`
/// belongs to; then describes the mismatch.
fn mismatch(
    place: &str,
    recorded: Option<FileSystemId>,
    found: &str,
    abandon: Option<Abandon>,
) -> Result<String> {
    let owner = match recorded {
        Some(id) => format!("file system {id}"),
        None => "a file system without a recorded ID".to_owned(),
    };
    let (text, flag) = (format!("{place} belongs to {owner}, but {found}"), Abandon(recorded));
    if abandon == Some(flag) {
        return Ok(text);
    }
    let text = format!(
        "{text}; nothing was changed. Check --data, --metadata and --oracle, or put the metadata \
         back. To give up that file system, start with `{flag}`"
    );
    Err(FsError::new(Code::Invalid, text))
}

/// Fails with `Invalid` if `meta.db` is missing or empty in a directory that has been in use.
/// Opening it would create an empty file system. With a matching `abandon`, renames the remaining
/// metadata files instead.
pub fn verify_metadata_file(
    data: &DataDir,
    recorded: &RecordedIdentities,
    abandon: Option<Abandon>,
) -> Result<()> {
    let path = data.meta_db();
    let state = match fs::metadata(&path) {
        Ok(file) if file.len() > 0 => return Ok(()),
        Ok(_) => "empty",
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => "missing",
        Err(error) => return Err(disk::failed(format_args!("open {}", path.display()), &error)),
    };
    let named = |suffix: &str| data.path().join(format!("{}{suffix}", datadir::META));
    if !recorded.is_used() && !named(".log-a").exists() {
        return Ok(());
    }
    let place = format!("data directory {}", data.path().display());
    let id = recorded.records.first().map(|(_, identity)| identity.id);
    mismatch(&place, id, &format!("its {} is {state}", datadir::META), abandon)?;
    for suffix in [".log-a", ".log-b", "-wal"].into_iter().filter(|suffix| named(suffix).exists()) {
        let renamed = fs::rename(named(suffix), named(&format!("{suffix}.abandoned")));
        renamed
            .map_err(|e| disk::failed(format_args!("rename {}", named(suffix).display()), &e))?;
    }
    Ok(())
}
