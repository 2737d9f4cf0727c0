//! Checks before each run that the journal still describes the past of both sides.
//!
//! A record is the only evidence for deleting or overwriting a file. These checks drop the records
//! that a rollback, a mount or an ignore rule has made doubtful. They change only the journal, so
//! a dry run can apply them to a copy.

use crate::error::StepError;
use crate::local::fs::{Root, Stamp, creation_time};
use crate::local::ignore::Ignore;
use crate::local::submounts::Submounts;
use crate::local::workdir::{self, GENERATION, MARK};
use crate::sides::remote::remote_state;
use crate::state::journal::{Journal, Record};
use crate::state::log::Log;
use crate::state::server::{Relation, SERVER, ServerState};
use dfs_core::sync::{Comparison, Continuity, EntryContent, RemoteState, Watermark, distrusted};
use dfs_paths::client::{Client, Entry};
use dfs_paths::failure::{Failure, Result};
use dfs_paths::path::TreePath;
use dfs_paths::text;
use std::collections::HashMap;
use std::fs::Metadata;

/// Keys in the journal.
pub const ROOT: &str = "root";
const REMOTE: &str = "remote";
const REMOTE_BIRTH: &str = "remote_birth";
const MOUNTS: &str = "mounts";

/// The number of files that are examined for signs of a restore, and the fewest that show one.
const SAMPLE: usize = 200;
const RECREATED_MIN: usize = 3;

const REPLACED: &str = "this is not the directory that was synced: nothing was done";
const START_OVER: &str = "with --confirm it starts over as on the first run, and deletes nothing";
const MERGED: &str = "missing files are copied again, and files that differ become conflict copies";

/// All entries below the remote directory, by path.
pub type RemoteTree = HashMap<Vec<u8>, RemoteState>;

/// The journal under examination.
pub struct Reconciler<'a> {
    /// The local directory.
    pub root: &'a Root,
    /// The journal.
    pub journal: &'a mut Journal,
    /// Receives the warnings.
    pub log: &'a Log,
    /// The user allows a replaced side to be adopted.
    pub confirmed: bool,
}

impl Reconciler<'_> {
    /// Checks the local directory. Fails if it is another one.
    pub fn local(&mut self, mounts: &Submounts) -> Result<()> {
        let is_same = self.journal.value(ROOT)? == Some(self.root.identity());
        // A mark outside the directory does not identify it.
        let found =
            workdir::mark(self.root).filter(|_| is_same || self.root.outside_work_dir.is_none());
        let noted = self.journal.value(MARK)?;
        if noted.is_some() && noted == found {
            self.compare_generations()?;
        } else if found.is_none() && is_same {
            self.after_lost_work_directory()?;
        } else if noted.is_none() || self.confirmed {
            self.journal.forget()?;
        } else {
            let failure = Failure::new(text::shown(&self.root.path), REPLACED);
            return Err(failure.hint(format!("is its disk mounted? {START_OVER}")));
        }
        // An earlier release recorded no mount points.
        let before = self.journal.value(MOUNTS)?.unwrap_or_else(|| mounts.encode());
        for point in mounts.changed_since(&before) {
            let hidden = [self.journal.paths_below(&point), vec![point]].concat();
            self.journal.forget_paths(&hidden)?;
        }
        self.journal.set_value(MOUNTS, &mounts.encode())
    }

    fn compare_generations(&mut self) -> Result<()> {
        let Some(noted) = self.journal.value(GENERATION)? else { return Ok(()) };
        let noted: u64 = String::from_utf8_lossy(&noted).parse().unwrap_or_default();
        match workdir::generation(self.root).and_then(|found| found.checked_sub(noted)) {
            // The directory is written first, and a crash can come in between.
            Some(0 | 1) if !self.has_recreated_files() => Ok(()),
            Some(0 | 1) => {
                self.warn_local("most files were replaced by copies, as after a restore");
                self.retain_local(is_unchanged)
            }
            Some(_) => {
                self.warn_local("the journal is older than the directory");
                self.journal.forget()
            }
            None => {
                self.warn_local("the directory is older than the journal, as after a restore");
                self.retain_local(is_unchanged)
            }
        }
    }

    /// Whether most files have their recorded size and time, but were created later. That reveals
    /// a restore that left the work directory in place.
    fn has_recreated_files(&self) -> bool {
        let files = self.journal.below(b"").filter(|(_, record)| {
            record.stored.state.thing != EntryContent::Directory && record.stamp.ctime.seconds != 0
        });
        let (mut original, mut recreated) = (0, 0);
        for (path, record) in files.step_by(self.journal.files() / SAMPLE + 1) {
            let Ok(Some(meta)) = self.root.meta(path) else { continue };
            let (now, then) = (Stamp::of(&meta), record.stamp);
            if creation_time(&meta).map_or(now.ino == then.ino, |birth| birth <= then.ctime) {
                original += 1;
            } else if (now.size, now.mtime) == (then.size, then.mtime) {
                recreated += 1;
            }
        }
        recreated >= RECREATED_MIN && recreated > original
    }

    /// Without a generation a restore cannot be ruled out, so only evident edits are trusted.
    fn after_lost_work_directory(&mut self) -> Result<()> {
        self.warn_local("the work directory .dfs-sync was lost and is created again");
        let is_witness = |(path, record): (&Vec<u8>, &Record)| {
            let meta = self.root.meta(path).ok().flatten();
            meta.is_some_and(|meta| meta.is_file() && is_unchanged(record, &meta))
        };
        let is_original = self.journal.below(b"").any(is_witness);
        self.retain_local(|record, meta| {
            let is_same_file = creation_time(meta).is_some_and(|birth| birth <= record.stamp.ctime);
            let is_newer = meta.is_file() && Stamp::of(meta).mtime > record.stamp.mtime;
            is_unchanged(record, meta) || (is_newer && (is_original || is_same_file))
        })
    }

    fn retain_local(&mut self, is_valid: impl Fn(&Record, &Metadata) -> bool) -> Result<()> {
        let is_doubtful = |(path, record): &(&Vec<u8>, &Record)| {
            !self.root.meta(path).ok().flatten().is_some_and(|meta| is_valid(record, &meta))
        };
        let doubtful = self.journal.below(b"").filter(is_doubtful).map(|(path, _)| path.clone());
        let doubtful: Vec<_> = doubtful.collect();
        self.journal.forget_paths(&doubtful)?;
        self.journal.forget_parked()
    }

    fn warn_local(&self, what: &str) {
        self.log.warn(&Failure::new(text::shown(&self.root.path), what).hint(MERGED));
    }

    /// Checks the server, where `found` is at the remote path. Fails if it is another directory or
    /// file system. Returns the state to record once the directory exists.
    pub async fn server(
        &mut self,
        client: &Client,
        remote: &TreePath,
        found: Option<&Entry>,
    ) -> Result<ServerState, StepError> {
        let recorded = ServerState::decode(&self.journal.value(SERVER)?.unwrap_or_default());
        let (mut state, relation) = recorded.observe(client, false).await?;
        let has_ids = recorded.id.is_some() && state.id.is_some();
        let (name, born) = (self.journal.value(REMOTE)?, self.journal.value(REMOTE_BIRTH)?);
        let is_same = found.map(|found| remote_identity(remote, found)).is_some_and(|found| {
            name == Some(found.0) && (has_ids || born.is_none_or(|born| born == found.1))
        });
        match relation {
            Relation::Uninterrupted if is_same => state.confirmed = recorded.confirmed,
            Relation::Restarted(continuity) if is_same => {
                let tree = remote_tree(client, remote).await?;
                state.confirmed = self.after_restart(remote, continuity, &tree)?;
            }
            _ if self.confirmed || self.journal.files() == 0 => self.journal.forget()?,
            _ => {
                let text = match (relation, recorded.id, state.id) {
                    (Relation::Foreign, Some(old), Some(new)) => format!(
                        "{REPLACED}: the server has file system {new}, but the journal is for {old}"
                    ),
                    _ => match recorded_remote(self.journal)? {
                        Some(recorded) if recorded.absolute() != remote.absolute() => {
                            format!("{REPLACED}: it was synced with {recorded}")
                        }
                        _ => REPLACED.to_owned(),
                    },
                };
                return Err(Failure::new(remote, text).hint(START_OVER).into());
            }
        }
        Ok(state)
    }

    /// Returns the watermark of the records that are still confirmed.
    fn after_restart(
        &mut self,
        remote: &TreePath,
        continuity: Continuity,
        tree: &RemoteTree,
    ) -> Result<Watermark> {
        let by_ino: HashMap<u64, &RemoteState> = tree.values().map(|one| (one.ino, one)).collect();
        let (paths, all): (Vec<_>, Vec<_>) = (self.journal.below(b""))
            .map(|(path, Record { stored: agreed, .. })| {
                let by_ino = by_ino.get(&agreed.ino).copied();
                (path, Comparison { agreed, at_path: tree.get(path), by_ino })
            })
            .unzip();
        let verdicts = paths.into_iter().zip(distrusted(continuity, &all));
        let doubtful: Vec<_> =
            verdicts.filter(|(_, is)| *is).map(|(path, _)| path.clone()).collect();
        if !doubtful.is_empty() {
            let what = match continuity {
                Continuity::Broken => "the server went back in time, as after a restore",
                _ => "the server was restarted and may have lost recent changes",
            };
            let text = format!("{what}; {} paths differ", doubtful.len());
            self.log.warn(&Failure::new(remote, text).hint(MERGED));
            self.journal.forget_paths(&doubtful)?;
        }
        Ok(match continuity {
            Continuity::UpTo(confirmed) if doubtful.is_empty() => confirmed,
            _ => {
                self.journal.forget_parked()?;
                Watermark::default()
            }
        })
    }

    /// Records the server that the journal is about from now on.
    pub fn adopt(&mut self, remote: &TreePath, found: &Entry, state: &ServerState) -> Result<()> {
        let (name, born) = remote_identity(remote, found);
        let state = state.encode();
        self.journal.set_durably(&[(REMOTE, &name), (REMOTE_BIRTH, &born), (SERVER, &state)])
    }

    /// Parks the records of ignored paths, so that they are not evidence of a deletion later.
    pub fn park_ignored(&mut self, ignore: &Ignore) -> Result<()> {
        if ignore.error.is_some() {
            return Ok(());
        }
        let ignored = self.journal.below(b"").filter(|(path, one)| is_ignored(ignore, path, one));
        let ignored: Vec<_> = ignored.map(|(path, _)| path.clone()).collect();
        self.journal.park(&ignored)
    }

    /// Applies the rules of both sides. When a rule is lifted, a record returns only if both sides
    /// still have the file, so a change of the rules never deletes anything.
    pub async fn rules(
        &mut self,
        client: &Client,
        remote: &TreePath,
        ignore: &Ignore,
    ) -> Result<(), StepError> {
        self.park_ignored(ignore)?;
        let mut lifted = self.journal.parked()?;
        lifted.retain(|(path, record)| ignore.error.is_none() && !is_ignored(ignore, path, record));
        if lifted.is_empty() {
            return Ok(());
        }
        let tree = remote_tree(client, remote).await?;
        let revived = lifted.into_iter().map(|(path, record)| {
            let (here, there) = (self.root.meta(&path).ok().flatten(), tree.get(&path));
            let is_valid = here
                .zip(there)
                .is_some_and(|(here, there)| here.is_file() && is_not_older(&record, &here, there));
            (path, is_valid.then_some(record))
        });
        Ok(self.journal.unpark(revived.collect())?)
    }
}

/// The remote directory that the journal is about.
pub fn recorded_remote(journal: &Journal) -> Result<Option<TreePath>> {
    let path =
        |name: Vec<u8>| name.split(|byte| *byte == 0).next().map(|path| TreePath::new(b"", path));
    Ok(journal.value(REMOTE)?.and_then(path))
}

fn is_ignored(ignore: &Ignore, path: &[u8], record: &Record) -> bool {
    ignore.has(path, record.stored.state.thing == EntryContent::Directory)
}

/// Whether both sides have the recorded file or a later version of it.
fn is_not_older(record: &Record, here: &Metadata, there: &RemoteState) -> bool {
    let is_file = |stored: &RemoteState| matches!(stored.state.thing, EntryContent::File { .. });
    is_file(&record.stored)
        && is_file(there)
        && there.version >= record.stored.version
        && (is_unchanged(record, here) || Stamp::of(here).mtime > record.stamp.mtime)
}

fn is_unchanged(record: &Record, meta: &Metadata) -> bool {
    match record.stored.state.thing {
        EntryContent::Directory => meta.is_dir(),
        _ => record.stamp == Stamp::of(meta),
    }
}

/// The path with the inode number, and the creation time, which tells two file systems apart if
/// the server has no ID.
fn remote_identity(remote: &TreePath, found: &Entry) -> (Vec<u8>, Vec<u8>) {
    let name = [remote.absolute(), found.attr.ino.0.to_string().into_bytes()].join(&b'\0');
    (name, found.attr.btime.as_nanos().to_string().into_bytes())
}

/// Lists the remote directory recursively, without special files.
pub async fn remote_tree(client: &Client, remote: &TreePath) -> dfs_core::Result<RemoteTree> {
    let (mut watch, mut tree) = (client.watch(remote, false).await?, RemoteTree::new());
    loop {
        let part = watch.next().await?;
        let entries = part.found.into_iter();
        tree.extend(
            entries.filter_map(|entry| remote_state(&entry).ok().map(|one| (entry.path, one))),
        );
        if part.complete {
            return Ok(tree);
        }
    }
}
