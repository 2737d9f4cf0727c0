//! `dfs-server rebuild`: creates a data directory from the records and the log in the file stores
//! (`records`).
//!
//! It only reads from the stores. It succeeds only if every store answered and every record could
//! be read, unless the caller accepts a partial result.

mod replay;
mod survey;
mod target;

use super::records::{EPOCH, LOG_GROUP};
use crate::auth::encrypted;
use crate::coordination::{Key, Oracle};
use crate::nameserver::NameServer;
use crate::nameserver::committer::changed_groups::GROUP;
use crate::storage::metadata::{self, Batch, Durability, MetaStore, SqliteStore};
use crate::storeserver::Peers;
use dfs_core::attr::Kind;
use dfs_core::identity::FileSystemId;
use dfs_core::{Code, FsError, Ino, Result, Seq, extent};
use replay::Replay;
use std::collections::BTreeSet;
use std::path::PathBuf;
use survey::{HighestNumbers, Record, Survey};
use target::Target;

/// Inode and version numbers that were allocated after the last record are skipped by this margin.
const MARGIN: u64 = 1 << 20;
/// Problems that one message lists.
const LISTED_MAX: usize = 20;
/// The stored number that marks rebuilt metadata.
const REBUILT: &str = "rebuilt";

/// The arguments of `rebuild`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// `host:port` of one or more file stores; the others are discovered.
    pub stores: Vec<String>,
    /// The new data directory.
    pub to: PathBuf,
    /// The `security` directory of the lost name server, if authentication was enabled.
    pub security: Option<PathBuf>,
    /// Succeed although stores or records are missing.
    pub allow_partial: bool,
}

/// Rebuilds the metadata and returns the text to print. After a failure the same request can be
/// run again.
///
/// Fails with `Unavailable` (stores or records are missing), `Invalid` (stores of different file
/// systems), `NotFound` (no records), `NotEmpty`, or an error of the disk.
pub fn run(request: &Request) -> Result<String> {
    let peers = Peers::new(request.security.as_deref().map(encrypted).transpose()?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| crate::storage::disk::failed("start", &e))?;
    let target = Target::begin(&request.to)?;
    let (inodes, problems) = match runtime.block_on(Box::pin(fill(&target, peers, request))) {
        Ok(filled) => filled,
        Err(error) => {
            target.abandon();
            return Err(error);
        }
    };
    target.complete(request.security.as_deref())?;
    if !problems.is_empty() {
        eprintln!("dfs-server: the result is partial:{}", listed(&problems));
    }
    Ok(format!(
        "{inodes} files and directories are in {}: start a name server there, run \
         `dfs fsck --repair`, check the files, then run `dfs gc --accept-history`\n",
        request.to.display()
    ))
}

/// Enables history in rebuilt metadata, because the records lack its settings.
pub(crate) async fn enable_history(server: &NameServer) -> Result<()> {
    if server.store.number(REBUILT)?.is_some() { server.timeline.enable().await } else { Ok(()) }
}

/// Writes the metadata. Returns the number of inodes and the accepted problems.
async fn fill(target: &Target, peers: Peers, request: &Request) -> Result<(u64, Vec<String>)> {
    let survey = Survey::of(peers, &request.stores).await?;
    let mut problems = survey.missing_stores();
    accept(request, &problems)?;
    let (mut output, mut highest) = (None, survey.highest);
    let (mut recovered, mut parents) = (BTreeSet::new(), BTreeSet::from([Ino::ROOT.0 / GROUP]));
    let mut replay = Replay::new(survey.newest_versions());
    for (version, group) in survey.in_order() {
        let found = match group {
            LOG_GROUP => segment_rows(&survey, version, &mut replay, &mut problems).await,
            _ => newest_rows(&survey, group, &mut problems).await,
        };
        let Some((key, mut rows)) = found else { continue };
        let output = match &mut output {
            Some(output) => output,
            None => output.insert(Output::create(target, key)?),
        };
        recovered.extend(rows.inodes.keys().map(|ino| ino.0 / GROUP).chain([group]));
        let entries = rows.dentries.values().flatten();
        parents.extend(entries.map(|entry| entry.dir.0 / GROUP));
        prepare(&mut rows, &mut highest);
        output.add(&rows)?;
    }
    problems.extend(replay.has_gap().then(|| "a segment of the latest changes is missing".into()));
    let Some(output) = output else {
        fail!(NotFound, "the file stores hold no readable metadata{}", listed(&problems));
    };
    for group in parents.difference(&recovered) {
        problems.push(format!("{} include directories but have no record", inodes_of(*group)));
    }
    accept(request, &problems)?;
    Oracle::Alone(request.to.clone()).set(Key::Maxver, highest.replica_version).await?;
    Ok((output.finish(highest)?, problems))
}

/// Fails if there are problems that the caller has not accepted.
fn accept(request: &Request, problems: &[String]) -> Result<()> {
    if problems.is_empty() || request.allow_partial {
        return Ok(());
    }
    let text = format!(
        "cannot rebuild all metadata:{}\nhint: start the missing file stores and run this command \
         again, or accept the loss with --allow-partial. Stores with authentication need --security",
        listed(problems)
    );
    Err(FsError::new(Code::Unavailable, text))
}

fn listed(problems: &[String]) -> String {
    let line = |problem: &String| format!("\n  {}", dfs_core::text::escape(problem.as_bytes()));
    let mut text: String = problems.iter().take(LISTED_MAX).map(line).collect();
    if problems.len() > LISTED_MAX {
        text += &format!("\n  and {} more", problems.len() - LISTED_MAX);
    }
    text
}

fn inodes_of(group: u64) -> String {
    format!("inodes {} to {}", group * GROUP, (group + 1) * GROUP - 1)
}

/// The cookie key and the rows of the newest usable record of a group.
async fn newest_rows(
    survey: &Survey,
    group: u64,
    problems: &mut Vec<String>,
) -> Option<([u8; 16], Batch)> {
    let before = problems.len();
    // An incomplete record is one whose name server stopped while writing it.
    for record in survey.complete_records(group) {
        match own_rows(survey, record).await {
            Ok((key, mut rows)) => {
                count_blocks(&mut rows);
                return Some((key, rows));
            }
            Err(why) => problems.push(format!("a record of {} {why}", inodes_of(group))),
        }
    }
    if problems.len() == before {
        problems.push(format!("parts of the record of {} are missing", inodes_of(group)));
    }
    None
}

/// The cookie key and the rows of a segment that no later record has.
async fn segment_rows(
    survey: &Survey,
    version: u64,
    replay: &mut Replay,
    problems: &mut Vec<String>,
) -> Option<([u8; 16], Batch)> {
    let read = own_rows(survey, survey.segment(version)?).await;
    let failed = |why| problems.push(format!("a segment of the latest changes {why}"));
    read.map(|(key, rows)| (key, replay.segment(version, rows))).map_err(failed).ok()
}

/// The error completes a sentence about the record.
async fn own_rows(survey: &Survey, record: &Record) -> Result<([u8; 16], Batch), String> {
    let read = survey.read(record).await;
    let (key, rows) = read.map_err(|error| format!("cannot be read: {}", error.message))?;
    match FileSystemId::of_key(&key) {
        id if Some(id) == survey.id => Ok((key, rows)),
        id => Err(format!("belongs to file system {id}")),
    }
}

/// A record is not a snapshot: a commit may have come between an inode and its stripes.
fn count_blocks(rows: &mut Batch) {
    let inodes = rows.inodes.values_mut().flatten();
    for attr in inodes.map(|inode| &mut inode.attr).filter(|attr| attr.kind == Kind::File) {
        let stripes = rows.stripes.range((attr.ino, 0)..=(attr.ino, u64::MAX));
        attr.blocks = stripes.flat_map(|(_, s)| s).map(|s| extent::blocks(s)).sum();
    }
}

/// Makes rows fit for the new store, and notes the numbers they use.
fn prepare(rows: &mut Batch, highest: &mut HighestNumbers) {
    let epoch = rows.numbers.get(EPOCH).and_then(|epoch| u16::try_from(*epoch).ok());
    highest.epoch = highest.epoch.max(epoch.unwrap_or(0));
    rows.numbers.clear();
    for (ino, inode) in &rows.inodes {
        highest.ino = highest.ino.max(ino.0);
        let version = inode.as_ref().map_or(0, |inode| inode.attr.content_ver);
        highest.content_version = highest.content_version.max(version);
    }
}

/// The new metadata store.
struct Output {
    store: Box<dyn MetaStore>,
    epoch: u16,
    commits: u64,
}

impl Output {
    /// The cookie key determines the file system ID, so the result has the ID of the stores.
    fn create(target: &Target, cookie_key: [u8; 16]) -> Result<Output> {
        SqliteStore::open(&target.meta_db())?.set_cookie_key(cookie_key)?;
        let store = Box::new(metadata::open(&target.meta_db())?);
        Ok(Output { epoch: store.raise_epoch()?, store, commits: 0 })
    }

    fn add(&mut self, rows: &Batch) -> Result<()> {
        self.commits += 1;
        self.store.commit(self.epoch, Seq(self.commits), rows, Durability::Relaxed)
    }

    /// Moves all counters above `highest` and returns the number of inodes.
    fn finish(mut self, highest: HighestNumbers) -> Result<u64> {
        let mut batch = Batch::default();
        batch.numbers.insert("ino_limit".into(), highest.ino + MARGIN);
        batch.numbers.insert("maxver".into(), highest.content_version.saturating_add(MARGIN));
        // The result lacks the last changes, so their objects and records must stay.
        batch.numbers.insert("deletion_suspended".into(), 1);
        batch.numbers.insert(REBUILT.into(), 1);
        self.add(&batch)?;
        self.store.flush()?;
        while self.epoch <= highest.epoch {
            self.epoch = self.store.raise_epoch()?;
        }
        let inodes = self.store.inodes()?;
        self.store.finish()?;
        Ok(inodes)
    }
}
