//! Turns scans, local events and the server's notifications into paths to examine.

use super::Engine;
use crate::error::{Refusal, StepError};
use crate::local::fs::WORK_DIR;
use crate::local::ignore::FILE;
use crate::local::watcher::{self, LocalEvent, Scan};
use crate::local::workdir::KEPT;
use dfs_core::attr::Kind;
use dfs_core::new_inode::Original;
use dfs_core::planted::{Fault, planted};
use dfs_core::sync::{Inodes, is_below};
use dfs_paths::client::WatchUpdate;
use dfs_paths::failure::Failure;
use dfs_paths::transfer::omission::Omission;
use std::collections::HashSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

/// A file is examined after this long without an event.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// A file whose events do not stop is examined after this long.
const POSTPONE_MAX: Duration = Duration::from_secs(4);

impl Engine {
    /// Scans the whole directory and the kept files, after any such scan that is running.
    pub(super) fn rescan(&mut self) {
        if !self.full_scan.request() {
            return;
        }
        // If the directory is missing, the next guard restarts the run.
        let _ = self.watcher.watch(&self.sides.root, format!("{WORK_DIR}/{KEPT}").as_bytes());
        self.rescue_all_late_writes();
        self.scan(Vec::new());
    }

    /// Turns the kept files that programs have written to into conflict copies.
    pub fn rescue_all_late_writes(&mut self) {
        let all: Vec<u64> = self.sides.replacer.retention.lock().files.keys().copied().collect();
        all.into_iter().for_each(|id| self.rescue_late_write(id));
    }

    fn rescue_late_write(&mut self, id: u64) {
        let path = format!("{WORK_DIR}/{KEPT}/{id}").into_bytes();
        self.problems.remove(&path);
        match self.sides.replacer.rescue_late_write(id) {
            Ok(copy) => copy.into_iter().for_each(|copy| self.enqueue(&copy, self.now())),
            Err(_) => {
                let why =
                    Refusal::Rule("was written after its replacement and cannot be moved back");
                self.problems.insert(path, why);
            }
        }
    }

    /// Whether new changes are still followed.
    fn follows_changes(&self) -> bool {
        !self.deletions.once || self.follow_until.is_none_or(|until| self.now() < until)
    }

    /// Starts a scan of a local directory tree.
    pub(super) fn scan(&mut self, from: Vec<u8>) {
        let (sides, watcher) = (self.sides.clone(), self.watcher.clone());
        self.scans.spawn(dfs_threads::boxed(self.sides.host.blocking(async move {
            let below = watcher::scan(&sides.root, &from, &sides.ignore, Some(&watcher));
            (from, below)
        })));
    }

    /// Queues every path whose scanned state differs from the journal.
    pub(super) fn handle_scan(&mut self, from: &[u8], below: Scan) {
        let now = self.now();
        let found: HashSet<&[u8]> = below.found.iter().map(|(path, _)| &path[..]).collect();
        let is_closed = |path: &[u8]| {
            below.unreadable.iter().any(|(dir, _)| dir.is_empty() || is_below(path, dir))
        };
        let is_gone = |path: &&Vec<u8>| !found.contains(&path[..]) && !is_closed(path);
        let journal = self.sides.journal.lock();
        let mut changed: Vec<_> =
            journal.below(from).map(|(path, _)| path).filter(is_gone).cloned().collect();
        drop(journal);
        let mut news = below.found;
        news.retain(|(path, meta)| !self.sides.is_unchanged_locally(path, meta));
        changed.extend(news.into_iter().map(|(path, _)| path));
        changed.iter().for_each(|path| self.enqueue(path, now));
        let is_rescanned = |dir: &Vec<u8>| from.is_empty() || dir == from || is_below(dir, from);
        let before = self.unreadable.extract_if(.., |dir, _| is_rescanned(dir));
        let before: HashSet<Vec<u8>> = before.map(|(dir, _)| dir).collect();
        for (path, error) in below.unreadable {
            let why = Refusal::System(error);
            if !self.deletions.once && !before.contains(&path) {
                self.sides.log.warn(&why.to_failure(&path));
            }
            self.unreadable.insert(path, why);
        }
        self.scanned |= from.is_empty();
        if from.is_empty() && self.full_scan.end(self.now()) {
            self.rescan();
        }
    }

    /// Handles a local event.
    pub fn handle_local_event(&mut self, seen: LocalEvent) -> Result<(), StepError> {
        let (path, is_tree) = match seen {
            LocalEvent::Overflow => {
                self.sides.guard.check_local()?;
                if self.follows_changes() && !planted(Fault::SyncOverflowIgnored) {
                    self.rescan();
                }
                return Ok(());
            }
            LocalEvent::Tree(path) => (path, true),
            LocalEvent::Path(path) => (path, false),
        };
        if let Some(name) = path.strip_prefix(format!("{WORK_DIR}/{KEPT}/").as_bytes()) {
            let id = String::from_utf8_lossy(name).parse();
            id.into_iter().for_each(|id| self.rescue_late_write(id));
        } else if path == WORK_DIR.as_bytes() || path.starts_with(FILE.as_bytes()) {
            self.sides.guard.check_local()?;
        }
        if !self.follows_changes() || self.sides.ignore.has_any_kind(&path) {
            return Ok(());
        }
        // With a delay, a file that is written continuously would keep `--once` waiting.
        let due = if self.deletions.once { self.now() } else { self.now() + DEBOUNCE };
        // A directory that could not be read may be readable now.
        if is_tree || self.unreadable.contains_key(&path) {
            self.enqueue(&path, due);
            if !self.sides.ignore.has(&path, true) {
                self.scan(path);
            }
            return Ok(());
        }
        let meta = self.sides.root.meta(&path).ok().flatten();
        let is_ignored = |meta: &Metadata| {
            self.sides.ignore.has(&path, meta.is_dir())
                && self.sides.journal.lock().get(&path).is_none()
        };
        // Most events come from our own changes.
        let is_own = |meta: &Metadata| self.sides.is_unchanged_locally(&path, meta);
        if meta.as_ref().is_some_and(|meta| is_own(meta) || is_ignored(meta)) {
            return Ok(());
        }
        self.queue.postpone(&path, due, POSTPONE_MAX);
        self.note_initial(&path);
        // The kernel reports only the name by which a file was written.
        if let Some(meta) = meta.filter(|meta| meta.nlink() > 1 && meta.is_file()) {
            let names =
                self.sides.journal.lock().paths_of(Inodes { here: Some(meta.ino()), there: None });
            names?.iter().for_each(|path| self.enqueue(path, due));
        }
        Ok(())
    }

    /// Handles a message of the server's watch stream. Fails if the server refuses the watch, for
    /// example because the directory was removed.
    pub fn handle_remote_update(
        &mut self,
        update: dfs_core::Result<WatchUpdate>,
    ) -> Result<(), StepError> {
        let now = self.now();
        let update = match update {
            Ok(update) => update,
            Err(error) => {
                self.is_watching = false;
                self.unreachable_since.get_or_insert_with(Instant::now);
                let failure = Failure::of_server(&self.sides.remote.path, &error);
                let is_unreachable =
                    matches!(StepError::from(error), StepError::Unreachable | StepError::Wait(_));
                return if is_unreachable { Ok(()) } else { Err(failure.into()) };
            }
        };
        if update.starts_listing {
            self.listed.clear();
            self.complete = false;
            self.unreachable_since = None;
            self.paused_until = now;
            self.is_watching = true;
            // The checkpoint notices a restart of the server.
            self.sides.journal.lock().needs_checkpoint = true;
        }
        let rules = update.found.iter().rfind(|entry| entry.path == FILE.as_bytes());
        if rules.is_some() || update.removed.iter().any(|path| path == FILE.as_bytes()) {
            self.sides.guard.check_rule_file(rules)?;
        }
        if self.complete && !self.follows_changes() {
            return Ok(());
        }
        for path in update.removed {
            self.enqueue(&path, now);
            self.queue_records(&path);
        }
        // The others are examined, which also reads their ACLs.
        let plain = update.found.iter().filter(|entry| !entry.attr.has_xattrs);
        let seen = plain.map(|it| (&it.path[..], it.attr.ino.0, Original::of(&it.attr)));
        self.sides.journal.lock().observe_all(seen)?;
        for entry in update.found {
            let is_ignored = self.sides.ignore.has(&entry.path, entry.attr.kind == Kind::Directory)
                && self.sides.journal.lock().get(&entry.path).is_none();
            if !is_ignored && !self.sides.is_unchanged_remotely(&entry) {
                self.enqueue(&entry.path, now);
                if entry.attr.kind != Kind::Directory
                    && entry.attr.nlink > 1
                    && self.sides.direction.may_change(true)
                    && self.sides.journal.lock().get(&entry.path).is_none()
                {
                    self.sides.log.omit(&entry.path, Omission::HardLink);
                }
            }
            if !self.complete {
                self.listed.insert(entry.path);
            }
        }
        if update.complete {
            let update = std::mem::take(&mut self.listed);
            if !update.contains(FILE.as_bytes()) {
                self.sides.guard.check_rule_file(None)?;
            }
            let gone: Vec<Vec<u8>> = {
                let journal = self.sides.journal.lock();
                let all = journal.below(b"").map(|(path, _)| path);
                all.filter(|path| !update.contains(&path[..])).cloned().collect()
            };
            gone.iter().for_each(|path| self.enqueue(path, now));
            self.complete = true;
        }
        Ok(())
    }
}
