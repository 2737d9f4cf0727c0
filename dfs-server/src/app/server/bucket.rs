//! The parts of a name server's start that exist only with `--bucket`.

use super::extend_start;
use super::fitness::Fitness;
use crate::app::cli::{BucketOptions, Options, Role};
use crate::bucket::Mirror;
use crate::bucket::binding::{self, Claimant};
use crate::nameserver::NameServer;
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use crate::storage::metadata::number_names::BUCKET_KEY;
use crate::storage::metadata::number_names::DATABASE_HOME;
use crate::storage::metadata::{MetaStore, PostgresStore, Read};
use crate::storage::objects::{BucketObjects, ObjectStore};
use dfs_bucket::{Bucket, Contents, KeyFile, Volume};
use dfs_core::{Code, FsError, Result};
use dfs_threads::Threads;
use dfs_threads::spawn_blocking;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The pause while the bucket is unavailable.
const PAUSE: Duration = Duration::from_secs(2);
/// The interval at which a standby asks the database whether the key was rotated.
const KEY_POLL: Duration = Duration::from_secs(2);

/// The bucket of a starting server, and its volume as it was last read.
#[derive(Clone)]
pub(super) struct Connection {
    options: BucketOptions,
    bucket: Bucket,
    volume: Option<Volume>,
    /// Whether `volume` is the result of a rotation that is not stored yet.
    is_rotated: bool,
    /// The data directory's copy of the descriptor; empty if it has none.
    descriptor: Vec<u8>,
    /// What `--adopt` must name if the prefix is empty or has no claim: the checksum of that copy.
    /// Each start replaces its salt, so a forgotten option has no effect later.
    number_for_empty_bucket: u64,
}

impl Connection {
    /// Opens the bucket before the data directory is created, so that wrong settings leave nothing
    /// behind. Only a server that has used a bucket before waits for an unreachable one.
    pub(super) async fn open(options: &Options) -> Result<Option<Connection>> {
        let Some(settings) = &options.bucket else { return Ok(None) };
        let bucket = Bucket::connect(&settings.location)?;
        let descriptor = match std::fs::read(options.data.join(datadir::BUCKET_VOLUME)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| disk::failed("read bucket-volume", &error))?,
        };
        let mut this = Connection {
            options: settings.clone(),
            bucket,
            volume: None,
            is_rotated: false,
            number_for_empty_bucket: checksum_of(&descriptor),
            descriptor,
        };
        (this.volume, this.is_rotated) = match datadir::uses_bucket(&options.data) {
            true => patiently(|| this.read()).await?,
            false => this.read().await?,
        };
        if let (Some(volume), Some(Ok(old))) = (&this.volume, this.old_key_file()) {
            volume.require_retired(&old)?;
        }
        let is_empty =
            options.cluster.metadata.is_none() && !options.data.join(datadir::META).exists();
        match &this.volume {
            Some(volume) if is_empty => Err(binding::refuse_empty(volume)),
            _ => Ok(Some(this)),
        }
    }

    /// The key file is read each time, because it may have been rotated while a standby waited.
    fn key_file(&self) -> Result<Option<KeyFile>> {
        self.options.key_file.as_deref().map(KeyFile::read).transpose()
    }

    /// Its error counts only if the key is needed, so that the file can be removed after a rotation.
    fn old_key_file(&self) -> Option<Result<KeyFile>> {
        self.options.old_key_file.as_deref().map(KeyFile::read)
    }

    /// Also returns whether the volume is the result of a rotation that is not stored yet.
    async fn read(&self) -> Result<(Option<Volume>, bool)> {
        let (new, old) = (self.key_file()?, self.old_key_file());
        if let (Some(new), Some(Ok(old))) = (&new, &old) {
            old.require_different(new)?;
        }
        match (self.read_with(new.as_ref()).await, new.zip(old)) {
            (Err(refusal), Some((new, old))) if refusal.code == Code::Invalid => {
                let old = old.map_err(|error| {
                    FsError::new(Code::Invalid, format!("{}; {}", refusal.message, error.message))
                })?;
                Ok((
                    Some(Volume::open_rotated(&self.bucket, &old, &new, &self.descriptor).await?),
                    true,
                ))
            }
            (found, _) => Ok((self.require_volume(found?)?, false)),
        }
    }

    async fn read_with(&self, key_file: Option<&KeyFile>) -> Result<Option<Volume>> {
        let may_be_empty = self.options.adopt == Some(self.number_for_empty_bucket);
        Volume::open_with(&self.bucket, key_file, &self.descriptor, may_be_empty).await
    }

    /// Refuses an empty prefix if the data directory has used a volume.
    fn require_volume(&self, found: Option<Volume>) -> Result<Option<Volume>> {
        let number = self.number_for_empty_bucket;
        match found {
            None if !self.descriptor.is_empty() => fail!(
                Invalid,
                "{} {}, or pass `--adopt {number}` if it was emptied; nothing was changed",
                self.bucket.location(),
                binding::WRONG_PLACE
            ),
            found => Ok(found),
        }
    }

    /// Keeps a standby's copy of the descriptor current until it wins the `election`. Fails if the
    /// leader has rotated to a key that this server lacks, which must not wait for a failover.
    pub(super) async fn follow_until<T>(
        election: impl Future<Output = anyhow::Result<T>>,
        connection: &mut Option<Connection>,
        fitness: &Fitness,
        data: &DataDir,
    ) -> anyhow::Result<T> {
        let (Some(this), Some(store)) = (connection, fitness.standby_store()) else {
            return election.await;
        };
        tokio::select! {
            won = election => won,
            error = Box::pin(this.follow(store, data)) => Err(error.into()),
        }
    }

    async fn follow(&mut self, store: Arc<PostgresStore>, data: &DataDir) -> FsError {
        let mut checked = None;
        loop {
            sleep(KEY_POLL).await;
            let (store, has_tables) = (store.clone(), checked.is_some());
            let poll = spawn_blocking(move || match has_tables || store.inodes()? > 0 {
                true => store.number(BUCKET_KEY),
                false => Ok(None),
            });
            // The fitness reports a database that fails.
            let Ok(Ok(Some(key))) = poll.await else { continue };
            if checked != Some(key) {
                match self.follow_key(key, data).await {
                    Ok(true) => checked = Some(key),
                    Ok(false) => {}
                    Err(error) if error.code == Code::Invalid => return error,
                    Err(error) => tracing::warn!(%error, "cannot copy the keys of the bucket"),
                }
            }
        }
    }

    /// Returns false until the bucket has the data key that the metadata names.
    async fn follow_key(&mut self, key: u64, data: &DataDir) -> Result<bool> {
        let Some(volume) = self.read().await?.0 else { return Ok(false) };
        if u64::from(volume.data_key()) != key {
            // A rotation that this server would make is stored only when it leads.
            return Ok(volume.has_data_key(key));
        }
        self.descriptor = volume.descriptor()?.into();
        datadir::replace(data.path(), datadir::BUCKET_VOLUME, &self.descriptor).map(|()| true)
    }

    /// Reads the volume again, which another name server may have created or rotated.
    pub(super) async fn refresh(connection: &mut Option<Connection>) -> Result<()> {
        if let Some(this) = connection {
            (this.volume, this.is_rotated) = patiently(|| this.read()).await?;
        }
        Ok(())
    }

    /// See [`binding::check`].
    pub(super) fn check(connection: Option<&Connection>, store: &dyn MetaStore) -> Result<()> {
        binding::check(
            store,
            connection.map(|it| &it.bucket),
            connection.and_then(|it| it.volume.as_ref()),
        )
    }

    pub(super) fn objects(&self, data: &DataDir, local: &ObjectStore) -> Result<BucketObjects> {
        BucketObjects::open(
            local.clone(),
            &data.bucket_inventory(),
            self.options.limits,
            Threads::Many,
        )
    }

    /// Creates the volume if there is none, and attaches it.
    pub(super) async fn attach(
        &self,
        options: &Options,
        server: &Arc<NameServer>,
        data: &DataDir,
    ) -> Result<Arc<Mirror>> {
        let home = match options.cluster.metadata {
            Some(_) => DATABASE_HOME,
            None => data.fingerprint()?,
        };
        let volume = patiently(|| self.open_or_create(server)).await?;
        let number = self.number_for_empty_bucket;
        let claimant = Claimant { home, adopt: self.options.adopt, number, next_number: number };
        if self.is_rotated {
            patiently(|| binding::require_ownership(server, &volume, claimant)).await?;
        }
        data.set_uses_bucket()?;
        // Before the bucket, so that a lost descriptor never comes back with an earlier key.
        let copy = volume.descriptor()?;
        datadir::replace(data.path(), datadir::BUCKET_VOLUME, &copy)?;
        let claimant = Claimant { next_number: checksum_of(&copy), ..claimant };
        let mirror = patiently(|| binding::attach(server, volume.clone(), claimant)).await?;
        if self.is_rotated {
            server.history.may_change()?;
            tracing::info!("the key of the bucket was replaced with the one in --key-file");
        } else if self.options.old_key_file.is_some() {
            tracing::warn!("--old-key-file has no effect: the bucket has the key in --key-file");
        }
        Ok(mirror)
    }

    async fn open_or_create(&self, server: &NameServer) -> Result<Volume> {
        if let Some(volume) = &self.volume {
            return Ok(volume.clone());
        }
        // An attempt whose reply was lost may have created it.
        let found = self.read_with(self.key_file()?.as_ref()).await?;
        binding::check(&*server.store, Some(&self.bucket), found.as_ref())?;
        let (id, key_file) = (server.history.identity().id, self.key_file()?);
        match found {
            Some(volume) => Ok(volume),
            None => Volume::create(&self.bucket, key_file.as_ref(), Contents::FileSystem, id).await,
        }
    }
}

fn checksum_of(descriptor: &[u8]) -> u64 {
    descriptor.last_chunk().map_or(0, |it| u32::from_le_bytes(*it).into())
}

/// Whether objects of this file system may be on other machines.
pub(super) fn may_have_remote_objects(options: &Options, data: &DataDir) -> bool {
    options.cluster.role == Role::Name || data.path().join(datadir::STORE_ID).exists()
}

/// Repeats a step while the bucket is unavailable.
async fn patiently<T, Done: Future<Output = Result<T>>>(step: impl Fn() -> Done) -> Result<T> {
    extend_start(Box::pin(async {
        loop {
            match step().await {
                Err(error) if error.code == Code::Unavailable => {
                    tracing::warn!(cause = error.message, "waiting for the bucket");
                }
                done => return done,
            }
            sleep(PAUSE).await;
        }
    }))
    .await
}
