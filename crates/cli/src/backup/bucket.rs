//! A backup in a bucket. Each run adds a generation, which shares objects and unchanged metadata
//! with the earlier ones.
//!
//! The order is: claim the backup, compare the histories, upload, write the manifest, delete what
//! has expired. A later run supersedes this one, so the claim is confirmed around the manifest and
//! before deletions; no lock can be left behind.

mod list;

use super::history::Metadata;
use super::retention::{Rule, Time};
use super::update::{Summary, object_in, objects_to_keep, receive};
use super::{Backup as Options, generations};
use bytes::Bytes;
use dfs_bucket::{
    Bucket, CONCURRENCY, Catalog, Claim, Contents, EndMarker, Generation, GenerationId,
    GenerationWriter, KeyFile, Location, Owner, RateLimit, Volume, is_damaged, is_unreadable,
    object_key,
};
use dfs_core::extent::ObjectName;
use dfs_core::identity::{FileSystemId, Identity, Position};
use dfs_core::{Code, FsError};
use dfs_paths::client::{Client, Snapshot};
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::progress::Progress;
use dfs_paths::text;
use dfs_proto::backup::{METADATA, object_at, object_path};
use dfs_proto::object_file;
use dfs_proto::v1::BackupFile;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::future::ready;
use std::num::NonZeroU64;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::SystemTime;

/// A bucket and its key file.
pub struct Target {
    bucket: Bucket,
    key_file: Option<KeyFile>,
}

/// The messages of the bucket name it themselves.
fn failure(error: FsError) -> Failure {
    Failure::line(error.message)
}

fn time_of(id: GenerationId) -> Time {
    Time(id.time_s.cast_signed())
}

impl Target {
    /// The bucket that a backup argument names; `None` for a local directory.
    pub fn of(backup: &Path, key_file: Option<&Path>) -> Result<Option<Target>> {
        let Some(location) = Location::of_path(backup).transpose().map_err(Failure::usage)? else {
            let text = "--key-file is for a bucket: a local backup is not encrypted";
            return key_file.map_or(Ok(None), |_| Err(Failure::usage(text)));
        };
        let key_file = key_file.map(KeyFile::read).transpose().map_err(failure)?;
        Ok(Some(Target { bucket: Bucket::connect(&location).map_err(failure)?, key_file }))
    }

    async fn catalog(&self) -> Result<(Volume, Catalog, Option<Generation>)> {
        let volume = Volume::open_existing(&self.bucket, self.key_file.as_ref()).await;
        let volume = volume.map_err(failure)?;
        read_catalog(&volume).await.map(|(catalog, newest)| (volume, catalog, newest))
    }

    /// The ID of the generation with this name.
    pub async fn find(&self, name: &str) -> Result<GenerationId> {
        let mut ids = self.catalog().await?.1.generations.into_iter();
        let found = ids.rfind(|id| time_of(*id).to_string() == name);
        found.ok_or_else(|| generations::not_found(self.bucket.location().to_string(), name))
    }

    /// Adds a generation.
    pub async fn update(&self, client: &Client, options: &Options) -> Result<Summary> {
        if let Some(rate) = options.bwlimit.and_then(NonZeroU64::new) {
            self.bucket.set_rate_limit(RateLimit::new(rate));
        }
        let found = Volume::open(&self.bucket, self.key_file.as_ref()).await.map_err(failure)?;
        if found.as_ref().is_some_and(|volume| volume.contents() != Contents::Backup) {
            let text = "holds the data of a server; a backup needs a prefix of its own";
            return Err(Failure::new(self.bucket.location(), text));
        }
        let status = client.admin().status().await?;
        if status.encrypted && self.key_file.is_none() && !options.unencrypted {
            let text = "the backup would not be encrypted, but the server's own bucket is";
            let hint = "pass --key-file with a new prefix, or accept that with --unencrypted";
            return Err(Failure::new(self.bucket.location(), text).hint(hint));
        }
        let owner = next_owner(found.as_ref()).await?;
        let mut snapshot = client.maintenance().snapshot().await?;
        let files = std::mem::take(&mut snapshot.files);
        let private = std::fs::Permissions::from_mode(0o700);
        let temp = tempfile::Builder::new().prefix("dfs-backup-").permissions(private).tempdir();
        let temp = temp.at_path(&std::env::temp_dir())?;
        let path = temp.path().join(METADATA);
        let metadata = fetch_metadata(&mut snapshot, &files, &path).await?;
        let volume = self.open_or_create(found, metadata.identity().id).await?;
        let mut update = Update::begin(&volume, owner, snapshot, &metadata, options).await?;
        let previous = update.previous.clone();
        let mut writer =
            GenerationWriter::new(&volume, update.next_id(), &update.catalog, previous.as_ref());
        // Also without `--repair`, because one corrupt pack makes the whole generation unusable.
        let corrupt = writer.verify_shared().await.map_err(failure)?;
        // The objects of an unreadable generation may have a data key that is lost.
        let lacks_previous = update.previous.is_none() && !update.catalog.generations.is_empty();
        update.upload_objects(&files, options.repair || lacks_previous).await?;
        update.verify_last_copies().await?;
        let (objects, defects) = update.assess(&files);
        writer.add_database(&path).await.map_err(failure)?;
        writer.add_objects(&objects).await.map_err(failure)?;
        update.summary.corrupt_packs = writer.corrupt_packs();
        update.summary.repaired += corrupt - writer.corrupt_packs();
        update.summary.all_bytes = files.iter().map(|file| file.bytes).sum();
        update.summary.new_bytes += writer.new_bytes;
        let (mut generation, position) = (writer.generation, metadata.identity().position);
        (generation.start, generation.seq, generation.defects) =
            (position.start, position.seq, defects);
        // A backup that required authentication never stops requiring it.
        generation.is_secured = status.secured || previous.is_some_and(|it| it.is_secured);
        update.commit(generation).await
    }

    async fn open_or_create(&self, found: Option<Volume>, id: FileSystemId) -> Result<Volume> {
        let volume = match found {
            Some(volume) => volume,
            None => Volume::create(&self.bucket, self.key_file.as_ref(), Contents::Backup, id)
                .await
                .map_err(failure)?,
        };
        if volume.file_system() != id {
            let theirs = volume.file_system();
            let text =
                format!("is a backup of file system {theirs}, but the server has file system {id}");
            let hint = "the backup is unchanged; check --server, or back up into a new prefix";
            return Err(Failure::new(self.bucket.location(), text).hint(hint));
        }
        Ok(volume.for_command())
    }
}

async fn fetch_metadata(
    snapshot: &mut Snapshot,
    files: &[BackupFile],
    to: &Path,
) -> Result<Metadata> {
    let found = (0..).zip(files).find(|(_, file)| file.path == METADATA);
    let (number, file) = found.ok_or_else(|| Failure::line("the server sent no metadata"))?;
    snapshot.request(vec![number]);
    let mut out = File::create(to).at_path(to)?;
    if receive(snapshot, file, (&mut out, to), &Progress::none()).await? != file.bytes {
        return Err(Failure::new(METADATA, "is shorter than the server announced"));
    }
    Metadata::of_server(to)
}

/// The catalog, and the newest generation of a backup unless its manifest cannot be read.
async fn read_catalog(volume: &Volume) -> Result<(Catalog, Option<Generation>)> {
    let mut catalog = Catalog::read_with_markers(volume).await.map_err(failure)?;
    let has_newest = volume.contents() == Contents::Backup && !catalog.lacks_newest_generation();
    let last = catalog.generations.last().filter(|_| has_newest);
    let Some(id) = last else { return Ok((catalog, None)) };
    let newest = match Generation::read(volume, *id).await {
        Err(error) if error.code == Code::BadChecksum || is_unreadable(&error) => {
            return Ok((catalog, None));
        }
        newest => newest.map_err(failure)?,
    };
    catalog.hide_abandoned(&newest);
    Ok((catalog, Some(newest)))
}

/// The owner for a run that is about to take its snapshot, so that a later snapshot wins.
async fn next_owner(volume: Option<&Volume>) -> Result<Owner> {
    let catalog = match volume {
        Some(volume) => Catalog::read(&volume.clone().for_command()).await.map_err(failure)?,
        None => Catalog::default(),
    };
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Ok(catalog.next_owner(now.as_nanos() as u64))
}

async fn list_objects(volume: &Volume) -> Result<BTreeSet<ObjectName>> {
    let mut objects = BTreeSet::new();
    let listed = volume.list_objects(|page| {
        objects.extend(page.into_iter().map(|(object, _)| object));
        ready(Ok(()))
    });
    listed.await.map_err(failure)?;
    Ok(objects)
}

/// Why the server's `metadata` does not continue the history of a generation, if it does not.
fn compare(metadata: &Metadata, volume: &Volume, generation: &Generation) -> Option<String> {
    let position = Position { start: generation.start, seq: generation.seq };
    metadata.lacks(Identity { id: volume.file_system(), position })
}

/// The same without the newest manifest. One that exists but cannot be read must not stop the
/// backups. That loses nothing, because all earlier generations are then kept permanently.
async fn compare_with_earlier(
    metadata: &Metadata,
    volume: &Volume,
    catalog: &Catalog,
) -> Result<Option<String>> {
    if catalog.generations.is_empty() || catalog.lacks_newest_generation() {
        return Ok(Some("its newest generation is missing or corrupt".into()));
    }
    for id in catalog.generations.iter().rev().skip(1) {
        match Generation::read(volume, *id).await {
            Err(error) if is_damaged(&error) => {}
            earlier => return Ok(compare(metadata, volume, &earlier.map_err(failure)?)),
        }
    }
    Ok(None)
}

fn rule_of(generation: &Generation) -> Option<Rule> {
    Rule::decode(generation.retention.as_bytes())
}

/// One run.
struct Update<'a> {
    volume: &'a Volume,
    snapshot: Snapshot,
    owner: Owner,
    /// As of just after the claim.
    catalog: Catalog,
    previous: Option<Generation>,
    /// `None` if the rule is lost.
    rule: Option<Rule>,
    /// The generations that never expire.
    preserved: BTreeSet<GenerationId>,
    /// The objects in the bucket that are not known to be corrupt.
    existing: BTreeSet<ObjectName>,
    summary: Summary,
}

impl<'a> Update<'a> {
    /// Claims the backup, and refuses a server that lacks changes which the backup has.
    async fn begin(
        volume: &'a Volume,
        owner: Owner,
        snapshot: Snapshot,
        metadata: &Metadata,
        options: &Options,
    ) -> Result<Update<'a>> {
        Claim { owner, seq: 0 }.write(volume).await.map_err(failure)?;
        let (catalog, previous) = read_catalog(volume).await?;
        volume.require_current_keys(&catalog).await.map_err(failure)?;
        let existing = list_objects(volume).await?;
        let is_new = catalog.is_new_backup(!existing.is_empty());
        if is_new {
            EndMarker::default().write(volume, owner).await.map_err(failure)?;
        }
        let rule = if is_new { Some(Rule::DEFAULT) } else { previous.as_ref().and_then(rule_of) };
        let objection = match &previous {
            Some(previous) => compare(metadata, volume, previous),
            None if is_new => None,
            None => compare_with_earlier(metadata, volume, &catalog).await?,
        };
        let preserved = match &previous {
            Some(previous) => previous.preserved.iter().filter_map(|id| id.parse().ok()).collect(),
            None => catalog.generations.clone(),
        };
        let (rule, summary) = (options.keep.apply(rule), Summary::default());
        let mut update = Update {
            volume,
            snapshot,
            owner,
            catalog,
            previous,
            rule,
            preserved,
            existing,
            summary,
        };
        update.confirm_owner().await?;
        if let Some(objection) = objection {
            if !options.force {
                let hint = "the backup is unchanged; check --server, back up into a new prefix, or pass --force";
                return Err(Failure::new(volume.bucket().location(), objection).hint(hint));
            }
            update.preserve();
        }
        volume.repair_descriptors(None).await.map_err(failure)?;
        Ok(update)
    }

    fn next_id(&self) -> GenerationId {
        let time = generations::next_time(self.catalog.generations.last().copied().map(time_of));
        GenerationId { owner: self.owner, number: 1, time_s: time.0.cast_unsigned() }
    }

    /// Keeps the previous generation for good.
    fn preserve(&mut self) {
        if let Some(id) = self.catalog.generations.last() {
            self.preserved.insert(*id);
            self.summary.previous = Some(format!("generation {}", time_of(*id)).into());
        }
    }

    /// Uploads the objects that the bucket lacks. With `repair`, it reads the others first.
    async fn upload_objects(&mut self, files: &[BackupFile], repair: bool) -> Result<()> {
        let objects =
            (0..).zip(files).filter_map(|(n, file)| Some((object_at(&file.path)?, (n, file))));
        let mut wanted = BTreeMap::from_iter(objects);
        let corrupt = if repair {
            self.corrupt_objects(wanted.keys().copied()).await?
        } else {
            BTreeSet::new()
        };
        self.existing.retain(|object| !corrupt.contains(object));
        wanted.retain(|object, _| !self.existing.contains(object));
        self.snapshot.request(wanted.values().map(|(number, _)| *number).collect());
        let progress = &Progress::with_total(wanted.values().map(|(_, file)| file.bytes).sum());
        let state = (&mut self.snapshot, wanted.into_iter());
        let received = stream::try_unfold(state, |(snapshot, mut wanted)| async move {
            let Some((object, (_, file))) = wanted.next() else { return Ok(None) };
            let content = receive_object(snapshot, object, file, progress).await?;
            Ok::<_, Failure>(Some(((object, content), (snapshot, wanted))))
        });
        let volume = self.volume;
        let upload = |(object, content): (ObjectName, Option<Bytes>)| async move {
            let Some(content) = content else { return Ok(None) };
            let len = object_file::file_len(content.len() as u64);
            volume
                .put(&object_key(object), content)
                .await
                .map(|_| Some((object, len)))
                .map_err(failure)
        };
        let uploads =
            received.map_ok(upload).try_buffer_unordered(CONCURRENCY).try_for_each(|uploaded| {
                if let Some((object, len)) = uploaded {
                    self.summary.new_bytes += len;
                    self.summary.repaired += u64::from(corrupt.contains(&object));
                }
                ready(Ok(()))
            });
        Box::pin(uploads).await.inspect(|()| progress.end())
    }

    /// Reads the backup's copies of the objects that the server cannot supply.
    async fn verify_last_copies(&mut self) -> Result<()> {
        let lost = self.snapshot.damaged.iter().filter_map(|problem| object_in(problem));
        let corrupt = self.corrupt_objects(lost).await?;
        self.existing.retain(|object| !corrupt.contains(object));
        Ok(())
    }

    async fn corrupt_objects(
        &self,
        objects: impl Iterator<Item = ObjectName>,
    ) -> Result<BTreeSet<ObjectName>> {
        let check = |object| async move {
            match self.volume.get(&object_key(object)).await {
                Ok(_) => Ok(None),
                Err(error) if is_damaged(&error) => Ok(Some(object)),
                Err(error) => Err(failure(error)),
            }
        };
        let checks =
            stream::iter(objects.filter(|object| self.existing.contains(object))).map(check);
        checks
            .buffer_unordered(CONCURRENCY)
            .try_filter_map(|corrupt| ready(Ok(corrupt)))
            .try_collect()
            .await
    }

    /// Returns the objects that the new metadata refers to, and the defects of the new generation.
    fn assess(&mut self, files: &[BackupFile]) -> (BTreeSet<ObjectName>, Vec<String>) {
        let mut referenced =
            objects_to_keep(files, &self.snapshot, |it| self.existing.contains(it));
        self.summary.omitted = self.snapshot.omitted.len();
        let mut defects = Vec::new();
        for problem in std::mem::take(&mut self.snapshot.damaged) {
            let mut problem = text::safe(problem.as_bytes()).into_owned();
            // The server does not list an object that it has lost.
            referenced.extend(object_in(&problem));
            match object_in(&problem) {
                Some(object) if self.existing.contains(&object) => {
                    problem += "; the backup keeps its copy"
                }
                Some(object) => {
                    problem += "; the backup has no intact copy";
                    defects.push(object_path(object));
                }
                None => defects.push(problem.clone()),
            }
            self.summary.problems.push(problem);
        }
        (referenced, defects)
    }

    async fn confirm_owner(&self) -> Result<()> {
        if Claim::current(self.volume).await.map_err(failure)? == Some(self.owner) {
            return Ok(());
        }
        Err(Failure::new(self.volume.bucket().location(), "a later backup has taken over"))
    }

    async fn commit(mut self, mut generation: Generation) -> Result<Summary> {
        let is_known =
            |defect| self.previous.as_ref().is_some_and(|it| it.defects.contains(defect));
        if !generation.defects.iter().all(is_known) {
            // The previous generation may have an intact older version of the affected files.
            self.preserve();
        }
        generation.preserved = self.preserved.iter().map(ToString::to_string).collect();
        let abandoned = self.previous.iter().flat_map(|previous| previous.abandoned.clone());
        let abandoned = abandoned.chain(self.catalog.unfinished_before(self.owner));
        generation.abandoned = BTreeSet::from_iter(abandoned).into_iter().collect();
        generation.retention = self.rule.map(Rule::encode).unwrap_or_default();
        self.confirm_owner().await?;
        generation.write(self.volume).await.map_err(failure)?;
        // A run that claims the backup from here on finds this generation, and keeps its objects.
        self.confirm_owner().await?;
        let marker = EndMarker { generation: generation.id().to_string(), ..EndMarker::default() };
        marker.write(self.volume, self.owner).await.map_err(failure)?;
        self.summary.unpruned = self.prune(generation).await.err();
        if self.summary.problems.is_empty() {
            self.snapshot.complete().await;
        }
        Ok(self.summary)
    }

    /// Deletes expired generations, and what existed at the start and no generation needs.
    async fn prune(&mut self, newest: Generation) -> Result<()> {
        let rule = self.rule.ok_or_else(|| Rule::lost(self.volume.bucket().location()))?;
        let dated = self.catalog.generations.difference(&self.preserved).copied().map(time_of);
        let expired = rule.expired(&dated.collect(), time_of(newest.id()));
        let mut kept = vec![newest];
        let unreadable = |error| {
            let hint = "the new generation was written; nothing is deleted until the unreadable \
                        one has expired. If it is kept permanently, delete its key below \
                        `metadata/generations/`";
            failure(error).hint(hint)
        };
        for id in &self.catalog.generations {
            if self.preserved.contains(id) || !expired.contains(&time_of(*id)) {
                // Nothing is deleted while the needs of a generation are unknown.
                kept.push(Generation::read(self.volume, *id).await.map_err(unreadable)?);
            }
        }
        Generation::remove_referenced(&kept, self.volume, &mut self.existing)
            .await
            .map_err(unreadable)?;
        self.confirm_owner().await?;
        self.catalog.prune(self.volume, self.owner, &kept).await.map_err(failure)?;
        self.volume.delete(self.existing.iter().copied().map(object_key)).await.map_err(failure)
    }
}

/// The content of the next requested object; `None` if it is corrupt.
async fn receive_object(
    snapshot: &mut Snapshot,
    object: ObjectName,
    file: &BackupFile,
    progress: &Progress,
) -> Result<Option<Bytes>> {
    let mut bytes = Vec::new();
    receive(snapshot, file, (&mut bytes, Path::new(&file.path)), progress).await?;
    let len = object_file::content_len(bytes.len() as u64)
        .filter(|_| object_file::is_intact(object, &bytes));
    if len.is_none() {
        super::update::note_corrupt(snapshot, object);
    }
    Ok(len.map(|len| Bytes::from(bytes).slice(..len as usize)))
}
