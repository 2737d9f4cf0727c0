//! The parts of a name server's start that exist only with `--bucket`.

use super::extend_start;
use crate::app::cli::{BucketOptions, Options, Role};
use crate::bucket::{Mirror, binding};
use crate::nameserver::NameServer;
use crate::storage::datadir::{self, DataDir};
use crate::storage::disk;
use crate::storage::metadata::MetaStore;
use crate::storage::objects::{BucketObjects, ObjectStore};
use dfs_bucket::{Bucket, Contents, KeyFile, Volume};
use dfs_core::{Code, Result};
use dfs_threads::Threads;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The pause while the bucket is unavailable.
const PAUSE: Duration = Duration::from_secs(2);
/// All name servers of a database share this in place of [`DataDir::fingerprint`].
const DATABASE_HOME: u64 = 1;

/// The bucket of a starting server, and its volume as it was last read.
#[derive(Clone)]
pub(super) struct Connection {
    options: BucketOptions,
    bucket: Bucket,
    volume: Option<Volume>,
    /// The data directory's copy of the descriptor; empty if it has none.
    descriptor: Vec<u8>,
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
        let mut this = Connection { options: settings.clone(), bucket, volume: None, descriptor };
        this.volume = match datadir::uses_bucket(&options.data) {
            true => patiently(|| this.read()).await?,
            false => this.read().await?,
        };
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

    async fn read(&self) -> Result<Option<Volume>> {
        let (key_file, number) = (self.key_file()?, self.number_for_empty_bucket());
        let may_be_empty = self.options.adopt == Some(number);
        match Volume::open_with(&self.bucket, key_file.as_ref(), &self.descriptor, may_be_empty)
            .await?
        {
            None if !self.descriptor.is_empty() => fail!(
                Invalid,
                "{} {}, or pass `--adopt {number}` if it was emptied; nothing was changed",
                self.bucket.location(),
                binding::WRONG_PLACE
            ),
            found => Ok(found),
        }
    }

    /// What `--adopt` must name to fill an empty prefix. Each start replaces the copy's salt, so a
    /// forgotten option cannot accept a wrong prefix later.
    fn number_for_empty_bucket(&self) -> u64 {
        self.descriptor.last_chunk().map_or(0, |checksum| u32::from_le_bytes(*checksum).into())
    }

    /// Reads the volume again, which another name server may have created or rotated.
    pub(super) async fn refresh(connection: &mut Option<Connection>) -> Result<()> {
        if let Some(this) = connection {
            this.volume = patiently(|| this.read()).await?;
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
        data.set_uses_bucket()?;
        datadir::replace(data.path(), datadir::BUCKET_VOLUME, &volume.descriptor()?)?;
        let adopt = self.options.adopt;
        patiently(|| binding::attach(server, volume.clone(), home, adopt)).await
    }

    async fn open_or_create(&self, server: &NameServer) -> Result<Volume> {
        if let Some(volume) = &self.volume {
            return Ok(volume.clone());
        }
        // An attempt whose reply was lost may have created it.
        let found = self.read().await?;
        binding::check(&*server.store, Some(&self.bucket), found.as_ref())?;
        let (id, key_file) = (server.history.identity().id, self.key_file()?);
        match found {
            Some(volume) => Ok(volume),
            None => Volume::create(&self.bucket, key_file.as_ref(), Contents::FileSystem, id).await,
        }
    }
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
