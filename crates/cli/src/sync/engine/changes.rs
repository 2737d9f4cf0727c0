//! Turns scans, local events and the server's notifications into paths to examine.

use super::Engine;
use crate::client::{Entry, Told};
use crate::failure::Failure;
use crate::sync::eyes::{self, Below, Seen};
use crate::sync::ignore::FILE;
use crate::sync::place::{FOLDER, Stamp, kind};
use crate::sync::sides::stored;
use crate::sync::trouble::{Trouble, Why};
use crate::sync::workdir::KEPT;
use dfs_core::attr::Kind;
use dfs_core::planted::{Fault, planted};
use dfs_core::sync::{Inodes, Kept, Thing, is_below};
use std::collections::HashSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

/// A file is examined after this long without an event.
const CALM: Duration = Duration::from_millis(300);

impl Engine {
    /// Scans the whole directory and the kept files.
    pub(super) fn rescan(&mut self) {
        // If the directory is missing, the next guard restarts the run.
        let _ = self.eyes.watch(&self.sides.root, format!("{FOLDER}/{KEPT}").as_bytes());
        self.rescue_all_late_writes();
        self.scan(Vec::new());
    }

    /// Turns the kept files that programs have written to into conflict copies.
    pub fn rescue_all_late_writes(&mut self) {
        let all: Vec<u64> = self.sides.retention().files.keys().copied().collect();
        all.into_iter().for_each(|id| self.rescue_late_write(id));
    }

    fn rescue_late_write(&mut self, id: u64) {
        let path = format!("{FOLDER}/{KEPT}/{id}").into_bytes();
        self.problems.remove(&path);
        match self.sides.rescue_late_write(id) {
            Ok(copy) => copy.into_iter().for_each(|copy| self.look_at(&copy, self.now())),
            Err(_) => {
                let why = Why::Rule("was written after its replacement and cannot be moved back");
                self.problems.insert(path, why);
            }
        }
    }

    /// Whether new changes are still followed.
    fn follows_changes(&self) -> bool {
        !self.judge.once || self.follow_until.is_none_or(|until| self.now() < until)
    }

    /// Starts a scan of a local directory tree.
    pub(super) fn scan(&mut self, from: Vec<u8>) {
        let (sides, eyes) = (self.sides.clone(), self.eyes.clone());
        self.scans.spawn(self.sides.host.blocking(async move {
            let below = eyes::scan(&sides.root, &from, &sides.ignore, Some(&eyes));
            (from, below)
        }));
    }

    /// Queues every path whose scanned state differs from the journal.
    pub(super) fn scanned(&mut self, from: &[u8], below: Below) {
        let now = self.now();
        let mut changed: Vec<Vec<u8>> = Vec::new();
        {
            let journal = self.sides.journal();
            let found: HashSet<&[u8]> = below.found.iter().map(|(path, _)| &path[..]).collect();
            let is_closed = |path: &[u8]| {
                below.closed.iter().any(|(dir, _)| dir.is_empty() || is_below(path, dir))
            };
            let gone = journal.below(from).map(|(path, _)| path);
            let gone = gone.filter(|path| !found.contains(&path[..]) && !is_closed(path));
            changed.extend(gone.cloned());
        }
        let news = below.found.into_iter().filter(|(path, meta)| !self.is_known_here(path, meta));
        changed.extend(news.map(|(path, _)| path));
        for path in changed {
            self.look_at(&path, now);
        }
        let is_rescanned = |dir: &Vec<u8>| from.is_empty() || dir == from || is_below(dir, from);
        let before: HashSet<Vec<u8>> = self
            .unreadable
            .extract_if(.., |dir, _| is_rescanned(dir))
            .map(|(dir, _)| dir)
            .collect();
        for (path, error) in below.closed {
            let why = Why::System(error);
            if !self.judge.once && !before.contains(&path) {
                self.sides.log.warn(&why.about(&path));
            }
            self.unreadable.insert(path, why);
        }
        self.scanned |= from.is_empty();
    }

    /// Handles a local event.
    pub fn seen(&mut self, seen: Seen) -> Result<(), Trouble> {
        let (path, is_tree) = match seen {
            Seen::Missed => {
                self.sides.guard_local()?;
                if self.follows_changes() && !planted(Fault::SyncOverflowIgnored) {
                    self.rescan();
                }
                return Ok(());
            }
            Seen::Tree(path) => (path, true),
            Seen::Path(path) => (path, false),
        };
        if let Some(name) = path.strip_prefix(format!("{FOLDER}/{KEPT}/").as_bytes()) {
            let id = String::from_utf8_lossy(name).parse();
            id.into_iter().for_each(|id| self.rescue_late_write(id));
        } else if path == FOLDER.as_bytes() || path.starts_with(FILE.as_bytes()) {
            self.sides.guard_local()?;
        }
        if !self.follows_changes() || self.sides.ignore.has_any_kind(&path) {
            return Ok(());
        }
        // With a delay, a file that is written continuously would keep `--once` waiting.
        let due = if self.judge.once { self.now() } else { self.now() + CALM };
        // A directory that could not be read may be readable now.
        if is_tree || self.unreadable.contains_key(&path) {
            self.look_at(&path, due);
            if !self.sides.ignore.has(&path, true) {
                self.scan(path);
            }
            return Ok(());
        }
        let meta = self.sides.root.meta(&path).ok().flatten();
        let is_ignored = |meta: &Metadata| {
            self.sides.ignore.has(&path, meta.is_dir()) && self.sides.journal().get(&path).is_none()
        };
        // Most events come from our own changes.
        if meta.as_ref().is_some_and(|meta| self.is_known_here(&path, meta) || is_ignored(meta)) {
            return Ok(());
        }
        self.look_at(&path, due);
        // The kernel reports only the name by which a file was written.
        if let Some(meta) = meta.filter(|meta| meta.nlink() > 1 && meta.is_file()) {
            let names =
                self.sides.journal().paths_of(Inodes { here: Some(meta.ino()), there: None });
            names?.iter().for_each(|path| self.look_at(path, due));
        }
        Ok(())
    }

    /// Handles a message of the server's watch stream. Fails if the server refuses the watch, for
    /// example because the directory was removed.
    pub fn told(&mut self, told: dfs_core::Result<Told>) -> Result<(), Trouble> {
        let now = self.now();
        let told = match told {
            Ok(told) => told,
            Err(error) => {
                self.is_watching = false;
                self.away_since.get_or_insert_with(Instant::now);
                let failure = Failure::of_server(&self.sides.remote, &error);
                let is_away = matches!(Trouble::from(error), Trouble::Away | Trouble::Wait(_));
                return if is_away { Ok(()) } else { Err(failure.into()) };
            }
        };
        if told.begins {
            self.told.clear();
            self.complete = false;
            self.away_since = None;
            self.paused_until = now;
            self.is_watching = true;
            // The checkpoint notices a restart of the server.
            self.sides.journal().needs_checkpoint = true;
        }
        let rules = told.found.iter().rfind(|entry| entry.path == FILE.as_bytes());
        if rules.is_some() || told.gone.iter().any(|path| path == FILE.as_bytes()) {
            self.sides.guard_rule_file(rules)?;
        }
        if self.complete && !self.follows_changes() {
            return Ok(());
        }
        for path in told.gone {
            self.look_at(&path, now);
            self.queue_records(&path);
        }
        for entry in told.found {
            let is_ignored = self.sides.ignore.has(&entry.path, entry.attr.kind == Kind::Directory)
                && self.sides.journal().get(&entry.path).is_none();
            if !is_ignored && !self.is_known_there(&entry) {
                self.look_at(&entry.path, now);
            }
            if !self.complete {
                self.told.insert(entry.path);
            }
        }
        if told.complete {
            let told = std::mem::take(&mut self.told);
            if !told.contains(FILE.as_bytes()) {
                self.sides.guard_rule_file(None)?;
            }
            let gone: Vec<Vec<u8>> = {
                let journal = self.sides.journal();
                let all = journal.below(b"").map(|(path, _)| path);
                all.filter(|path| !told.contains(&path[..])).cloned().collect()
            };
            gone.iter().for_each(|path| self.look_at(path, now));
            self.complete = true;
        }
        Ok(())
    }

    /// Whether the server's entry matches the journal.
    fn is_known_there(&self, entry: &Entry) -> bool {
        let journal = self.sides.journal();
        let (Some(record), Ok(there)) = (journal.get(&entry.path), stored(entry)) else {
            return false;
        };
        let noted = &record.stored;
        let may_hide_entries = entry.attr.kind == Kind::Directory
            && entry.attr.size > 0
            && journal.below(&entry.path).next().is_none();
        (noted.version, noted.ino) == (there.version, there.ino)
            && !may_hide_entries
            && !entry.attr.has_xattrs
            && noted.state.kept == there.state.kept
            && is_like(&noted.state.thing, &there.state.thing)
    }

    /// Whether a local file matches the journal.
    fn is_known_here(&self, path: &[u8], meta: &Metadata) -> bool {
        let stamp = Stamp::of(meta);
        let (journal, Some(kind)) = (self.sides.journal(), kind(meta)) else { return false };
        let Some(record) = journal.get(path) else { return false };
        // A change of the extended attributes would have changed the ctime.
        let xattrs = record.stored.state.kept.xattrs;
        let kept = Kept::of(kind, meta.mode(), stamp.mtime, xattrs);
        let is_same = match record.stored.state.thing {
            Thing::Directory => meta.is_dir(),
            _ => record.stamp == stamp,
        };
        is_same && kept == record.stored.state.kept
    }
}

/// Whether two entries have the same type and, for links, the same target.
fn is_like(one: &Thing, other: &Thing) -> bool {
    matches!((one, other), (Thing::File { .. }, Thing::File { .. })) || one == other
}
