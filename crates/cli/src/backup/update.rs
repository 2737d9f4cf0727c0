//! Updates a backup so that it never gets worse.
//!
//! The order is: stage the metadata, compare its history with the backup's, install verified
//! objects, keep the old state as a generation, install the metadata, remove objects that it does
//! not refer to, delete expired generations. The directory is a complete backup after every step.
//! An update that may lose something keeps the previous backup for good.

use super::directory::{Directory, StagedFile};
use super::retention::{Rule, Time};
use super::{Backup as Options, generations, history};
use dfs_core::data_dir::{BACKUP, LOCK};
use dfs_core::extent::ObjectName;
use dfs_paths::client::{Client, Snapshot};
use dfs_paths::failure::{Context, Failure, Result};
use dfs_paths::progress::Progress;
use dfs_paths::text;
use dfs_proto::backup::delta::Database;
use dfs_proto::backup::{self as layout, Manifest, object_at, object_path};
use dfs_proto::object_file;
use dfs_proto::v1::BackupFile;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// Most objects that are staged before they are installed together.
const STAGED_MAX: usize = 128;
/// The same in bytes, so that an interrupted run keeps most of its work.
const STAGED_BYTES_MAX: usize = 256 << 20;
/// The same in time, for a slow link.
const STAGED_TIME_MAX: Duration = Duration::from_secs(2);

/// The result of an update.
#[derive(Default)]
pub struct Summary {
    /// Size of the backup.
    pub all_bytes: u64,
    /// Bytes that were transferred.
    pub new_bytes: u64,
    /// Corrupt objects of the backup that were replaced.
    pub repaired: u64,
    /// Corrupt parts of the previous metadata in a bucket, which the new generation does not share.
    pub corrupt_packs: u64,
    /// Where the previous backup was kept.
    pub previous: Option<PathBuf>,
    /// Everything that the server could not supply intact.
    pub problems: Vec<String>,
    /// Objects of the trash and time travel that the server could not supply.
    pub omitted: usize,
    /// Why expired generations may remain although the update is complete.
    pub unpruned: Option<Failure>,
}

struct Update<'a> {
    runtime: &'a Handle,
    directory: Directory,
    snapshot: Snapshot,
    /// The objects that the backup had at the start, with the lengths of their files.
    existing: BTreeMap<ObjectName, u64>,
    /// The objects of which the backup has an intact copy.
    intact: BTreeSet<ObjectName>,
    /// Corrupt objects of which the backup has no copy. Their intact blocks are better than
    /// nothing, but they are installed only together with the manifest that lists them.
    salvaged: Vec<StagedFile>,
    /// The corrupt objects that were replaced, with the inode numbers of their old files.
    replaced: Vec<(ObjectName, u64)>,
    summary: Summary,
}

/// Creates or updates the backup. Blocks, and needs another thread to drive `runtime`.
pub fn run(runtime: &Handle, client: &Client, options: &Options) -> Result<Summary> {
    let directory = Directory::open(&options.dir)?;
    let old = fs::read(directory.at(layout::MANIFEST)).ok();
    let old = old.and_then(|bytes| Manifest::decode(&bytes));
    let existing = directory.objects()?;
    let intact = intact_objects(&directory, &existing, old.as_ref().filter(|_| !options.repair));
    // A backup that required authentication never stops requiring it.
    let secured = runtime.block_on(client.admin().status())?.secured
        || directory.at(layout::SECURED_MARKER).exists();
    let mut snapshot = runtime.block_on(client.maintenance().snapshot())?;
    let files = std::mem::take(&mut snapshot.files);
    if let Some(file) = files.iter().find(|file| !is_inside(&file.path)) {
        return Err(Failure::new(&file.path, "the server sent an invalid path"));
    }
    let (salvaged, replaced, summary) = (Vec::new(), Vec::new(), Summary::default());
    let mut update =
        Update { runtime, directory, snapshot, existing, intact, salvaged, replaced, summary };
    update.summary.all_bytes = files.iter().map(|file| file.bytes).sum();
    let staged = update.stage_metadata(&files, secured)?;
    let metadata = staged.iter().find(|staged| staged.path == layout::METADATA);
    let metadata = &metadata.ok_or_else(|| Failure::line("the server sent no metadata"))?.temp;
    let (identity, conflict) = history::compare(&update.directory, old.as_ref(), metadata)?;
    let is_same_history = conflict.is_none();
    if let Some(conflict) = conflict {
        if !options.force {
            let hint = "the backup is unchanged; check --server, back up into a new directory, or \
                        pass --force";
            return Err(Failure::new(text::shown(&options.dir), conflict).hint(hint));
        }
        update.preserve()?;
        // Another history may use the same object names for other data.
        update.intact.clear();
    }
    let metadata_crc = File::open(metadata).and_then(layout::checksum).at_path(metadata)?;
    let time = generations::stamp(&update.directory, metadata);
    let rule = generations::update_rule(&mut update.directory, options.keep)?;
    update.fetch_objects(&files)?;
    for (object, corrupt) in std::mem::take(&mut update.replaced) {
        generations::share_repair(&mut update.directory, object, corrupt)?;
    }
    let (referenced, defects) = update.assess(&files, is_same_history);
    let known: BTreeSet<_> = old.iter().flat_map(|old| &old.defects).collect();
    if defects.iter().any(|defect| !known.contains(defect)) {
        // The previous backup may have an intact older version of the affected files.
        update.preserve()?;
    }
    if rule != Some(Rule::NONE) {
        update.archive(old.as_ref())?;
    }
    update.commit(staged, &Manifest { identity, metadata_crc, defects })?;
    for object in update.existing.keys().filter(|object| !referenced.contains(object)) {
        update.directory.remove_object(*object)?;
    }
    update.summary.unpruned = prune(&update.directory, rule, time).err();
    if update.summary.problems.is_empty() {
        runtime.block_on(update.snapshot.complete());
    }
    Ok(update.summary)
}

fn prune(directory: &Directory, rule: Option<Rule>, now: Time) -> Result<()> {
    let rule = rule.ok_or_else(|| Rule::lost(text::shown(&directory.at(generations::RULE))))?;
    generations::prune(directory, rule, now)
}

/// The objects that are intact according to the manifest or, without one, their checksums.
fn intact_objects(
    directory: &Directory,
    had: &BTreeMap<ObjectName, u64>,
    manifest: Option<&Manifest>,
) -> BTreeSet<ObjectName> {
    if let Some(manifest) = manifest {
        let corrupt: BTreeSet<_> = manifest.defects.iter().filter_map(|d| object_at(d)).collect();
        return had.keys().filter(|object| !corrupt.contains(object)).copied().collect();
    }
    let progress = Progress::with_total(had.values().sum());
    let intact = had.iter().filter(|(object, len)| {
        progress.add(**len);
        is_intact(directory, **object)
    });
    let intact = intact.map(|(object, _)| *object).collect();
    progress.end();
    intact
}

fn is_intact(directory: &Directory, object: ObjectName) -> bool {
    let file = fs::read(directory.at(&object_path(object)));
    file.is_ok_and(|file| object_file::is_intact(object, &file))
}

impl Update<'_> {
    /// Stages all files that are not objects, in the order in which they must be installed.
    fn stage_metadata(&mut self, files: &[BackupFile], secured: bool) -> Result<Vec<StagedFile>> {
        let mut staged = Vec::new();
        let others = (0..).zip(files).filter(|(_, file)| object_at(&file.path).is_none());
        for (number, file) in others {
            if file.path == layout::METADATA
                && let Some(metadata) = self.stage_by_delta()?
            {
                staged.push(metadata);
                continue;
            }
            self.snapshot.request(vec![number]);
            let (temp, mut out) = self.directory.create(&file.path)?;
            let progress = Progress::with_total(file.bytes);
            let len = self.receive(file, &mut out, &progress);
            progress.end();
            if len? != file.bytes {
                return Err(Failure::new(&file.path, "is shorter than the server announced"));
            }
            staged.push(temp);
        }
        // A server of an earlier release sends the files of an open server in any case.
        if secured && !staged.iter().any(|staged| staged.path == layout::SECURED_MARKER) {
            let mut stage = |path, text: &str| self.directory.stage(path, text.as_bytes());
            staged.retain(|staged| staged.path != layout::FORMAT);
            staged.insert(0, stage(layout::SECURED_MARKER, layout::SECURED_MARKER_TEXT)?);
            staged.push(stage(layout::FORMAT, layout::FORMAT_SECURED)?);
        }
        Ok(staged)
    }

    /// Builds the new metadata from the backup's and the rows that differ. `None` if that is not
    /// possible for any reason but a failed transfer.
    fn stage_by_delta(&mut self) -> Result<Option<StagedFile>> {
        let old = Database::open(&self.directory.at(layout::METADATA)).ok();
        let Some(old) = old.filter(|_| self.snapshot.offers_delta) else { return Ok(None) };
        let Ok(digests) = old.digests() else { return Ok(None) };
        self.summary.new_bytes += digests.len() as u64;
        self.snapshot.request_delta(digests.into());
        let (delta, mut out) = self.directory.create(layout::METADATA)?;
        let file = BackupFile { path: layout::METADATA.into(), bytes: u64::MAX, fixed: false };
        if self.receive(&file, &mut out, &Progress::none())? == 0 {
            return Ok(None);
        }
        let open = || File::open(&delta.temp).map(BufReader::new).at_path(&delta.temp);
        // A patched clone shares its unchanged pages with the generations.
        if let Some(clone) = self.directory.stage_clone(layout::METADATA)?
            && old.patch_copy(&mut open()?, &clone.temp).is_ok()
        {
            return Ok(Some(clone));
        }
        let (new, _) = self.directory.create(layout::METADATA)?;
        Ok(old.apply_delta(&mut open()?, &new.temp).is_ok().then_some(new))
    }

    /// Writes the next requested file to `out` and returns its length.
    fn receive(
        &mut self,
        file: &BackupFile,
        out: &mut dyn Write,
        progress: &Progress,
    ) -> Result<u64> {
        let out = (out, &*self.directory.at(&file.path));
        let len = self.runtime.block_on(receive(&mut self.snapshot, file, out, progress))?;
        self.summary.new_bytes += len;
        Ok(len)
    }

    /// Fetches the objects that the backup lacks, and installs those that match their checksums.
    fn fetch_objects(&mut self, files: &[BackupFile]) -> Result<()> {
        let mut wanted = Vec::new();
        for (number, file) in (0..).zip(files) {
            let Some(object) = object_at(&file.path) else { continue };
            let differs = self.existing.get(&object) != Some(&file.bytes);
            if differs && self.intact.contains(&object) && !is_intact(&self.directory, object) {
                self.intact.remove(&object);
            }
            if differs || !self.intact.contains(&object) {
                wanted.push((number, object, file));
            }
        }
        self.snapshot.request(wanted.iter().map(|(number, ..)| *number).collect());
        let progress = Progress::with_total(wanted.iter().map(|(.., file)| file.bytes).sum());
        let (mut batch, mut batch_bytes, mut began) = (Vec::new(), 0, Instant::now());
        let fetched = wanted.into_iter().try_for_each(|(_, object, file)| {
            let mut bytes = Vec::new();
            self.receive(file, &mut bytes, &progress)?;
            batch.extend(self.stage_object(object, &bytes)?);
            batch_bytes += bytes.len();
            let is_full = batch.len() >= STAGED_MAX || batch_bytes >= STAGED_BYTES_MAX;
            if is_full || began.elapsed() >= STAGED_TIME_MAX {
                self.directory.install(batch.drain(..))?;
                (batch_bytes, began) = (0, Instant::now());
            }
            Ok(())
        });
        progress.end();
        // Also after a failure, so that the next run has less to fetch.
        let installed = self.directory.install(batch);
        fetched.and(installed)
    }

    /// Returns the staged file if the object is intact. A corrupt one never replaces a copy.
    fn stage_object(&mut self, object: ObjectName, bytes: &[u8]) -> Result<Option<StagedFile>> {
        let (path, had_copy) = (object_path(object), self.existing.contains_key(&object));
        if !object_file::is_intact(object, bytes) {
            if !had_copy && !bytes.is_empty() {
                self.salvaged.push(self.directory.stage(&path, bytes)?);
            }
            note_corrupt(&mut self.snapshot, object);
            return Ok(None);
        }
        let was_corrupt = self.intact.insert(object) && had_copy;
        if was_corrupt && self.summary.previous.is_none() {
            self.summary.repaired += 1;
            let old = fs::symlink_metadata(self.directory.at(&path));
            self.replaced.extend(old.map(|old| (object, old.ino())));
        }
        self.directory.stage(&path, bytes).map(Some)
    }

    /// Returns the objects that the new metadata refers to, and the defects of the new backup.
    fn assess(
        &mut self,
        files: &[BackupFile],
        is_same_history: bool,
    ) -> (BTreeSet<ObjectName>, Vec<String>) {
        // The intact blocks of a corrupt copy may be the last ones.
        let has_copy = |object: &_| is_same_history && self.existing.contains_key(object);
        let mut referenced = objects_to_keep(files, &self.snapshot, has_copy);
        self.summary.omitted = self.snapshot.omitted.len();
        let omitted = objects_to_keep(&[], &self.snapshot, has_copy);
        let mut defects =
            Vec::from_iter(omitted.difference(&self.intact).copied().map(object_path));
        for problem in std::mem::take(&mut self.snapshot.damaged) {
            let mut problem = text::safe(problem.as_bytes()).into_owned();
            match object_in(&problem) {
                Some(object) => {
                    // The server does not list an object that it has lost.
                    referenced.insert(object);
                    if self.intact.contains(&object) && is_intact(&self.directory, object) {
                        problem += "; the backup keeps its intact copy";
                    } else {
                        problem += "; the backup has no intact copy";
                        defects.push(object_path(object));
                    }
                }
                None => defects.push(problem.clone()),
            }
            self.summary.problems.push(problem);
        }
        (referenced, defects)
    }

    /// Keeps the previous backup, if there is one and it is not kept yet.
    fn preserve(&mut self) -> Result<()> {
        if self.summary.previous.is_none() && self.directory.at(layout::METADATA).exists() {
            self.summary.previous = Some(self.directory.preserve(self.existing.keys().copied())?);
        }
        Ok(())
    }

    /// Keeps the previous backup as a generation, unless it is kept already or there is none. One
    /// with corrupt metadata is not kept, because it would displace an intact generation.
    fn archive(&self, manifest: Option<&Manifest>) -> Result<()> {
        let crc = File::open(self.directory.at(layout::METADATA)).and_then(layout::checksum);
        let is_intact = crc.is_ok_and(|crc| manifest.is_none_or(|old| old.metadata_crc == crc));
        let is_complete = self.directory.at(layout::FORMAT).exists();
        if is_intact && is_complete && self.summary.previous.is_none() {
            generations::archive(&self.directory, self.existing.keys().copied())?;
        }
        Ok(())
    }

    /// Makes the directory the new backup. If this is interrupted, the backup has no manifest, and
    /// the next run verifies all of it.
    fn commit(&mut self, files: Vec<StagedFile>, manifest: &Manifest) -> Result<()> {
        let manifest = self.directory.stage(layout::MANIFEST, manifest.encode().as_bytes())?;
        self.directory.remove_manifest()?;
        self.directory.install(self.salvaged.drain(..))?;
        files.into_iter().chain([manifest]).try_for_each(|file| self.directory.install([file]))
    }
}

/// Writes the next requested file to `out`, which has this path, and returns its length.
pub async fn receive(
    snapshot: &mut Snapshot,
    file: &BackupFile,
    (out, path): (&mut dyn Write, &Path),
    progress: &Progress,
) -> Result<u64> {
    let mut len = 0;
    loop {
        let part = snapshot.part().await?;
        len += part.data.len() as u64;
        if len > file.bytes {
            return Err(Failure::new(&file.path, "is longer than the server announced"));
        }
        out.write_all(&part.data).at_path(path)?;
        progress.add(part.data.len() as u64);
        if part.end {
            return Ok(len);
        }
    }
}

/// The objects among `files`, and those that the server has omitted if the backup `has_copy`.
pub fn objects_to_keep(
    files: &[BackupFile],
    snapshot: &Snapshot,
    has_copy: impl Fn(&ObjectName) -> bool,
) -> BTreeSet<ObjectName> {
    let omitted = snapshot.omitted.iter().filter_map(|path| object_at(path));
    let listed = files.iter().filter_map(|file| object_at(&file.path));
    listed.chain(omitted.filter(has_copy)).collect()
}

/// Records that the object just received is corrupt, unless the server has said so with the cause.
pub fn note_corrupt(snapshot: &mut Snapshot, object: ObjectName) {
    if snapshot.damaged.last().and_then(|text| object_in(text)) != Some(object) {
        let place = &object_path(object)[layout::OBJECTS.len() + 1..];
        snapshot.damaged.push(format!("{place} does not match its checksums"));
    }
}

/// The object that an entry of `BackupRep.damaged` is about.
pub fn object_in(problem: &str) -> Option<ObjectName> {
    object_at(&format!("{}/{}", layout::OBJECTS, problem.split(' ').next()?))
}

/// Whether a backup may have a file at this path.
fn is_inside(path: &str) -> bool {
    let is_allowed = |name: Component<'_>| match name {
        Component::Normal(name) => name != BACKUP && name != LOCK,
        _ => false,
    };
    !path.is_empty() && Path::new(path).components().all(is_allowed)
}
