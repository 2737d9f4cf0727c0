//! Hears of changes on both sides, and has one path after the other decided, several at a time.

use super::eyes::{Below, Eyes, Seen};
use super::judge::Judge;
use super::place::{Stamp, kind};
use super::report::Report;
use super::settle::{Settled, Turn, settle};
use super::sides::{Sides, stored};
use super::trouble::{Trouble, Why};
use crate::client::{Entry, Told};
use crate::failure::{Failure, Result};
use crate::path::split;
use crate::transfer::joined;
use dfs_core::BootTime;
use dfs_core::sync::{Follow, Inodes, Kept, Queue, Thing, below, is_below};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Paths under way at a time.
const AT_ONCE: usize = 8;
/// A file is looked at when no change of it was seen for so long.
const CALM: Duration = Duration::from_millis(300);
/// Until a rename is tried again because something is under way in either place.
const SOON: Duration = Duration::from_millis(20);
/// Removals wait for paths that are due so soon: a file that was renamed just now has to be quiet first, and its
/// old name is not removed before. Shorter than `CALM`, or a file that is written all the time would hold them up.
const NEAR: Duration = Duration::from_millis(250);
/// Pause after the server did not answer.
const AWAY: Duration = Duration::from_secs(1);
/// Delay before the next attempt to remove a directory that still had entries.
const EMPTYING: Duration = Duration::from_millis(500);
/// Longest pause before a path is tried again that changes all the time, and that is refused.
const CHANGING_MAX: Duration = Duration::from_secs(10);
const REFUSED_MAX: Duration = Duration::from_secs(300);
/// Times a path may change under our hands before a run that ends gives it up.
const TRIES_MAX: u32 = 60;

/// What is known of both sides, and what is to be done.
pub struct Engine {
    /// Both sides.
    pub sides: Arc<Sides>,
    eyes: Arc<Eyes>,
    queue: Queue,
    tasks: JoinSet<(Vec<u8>, std::result::Result<Settled, Trouble>)>,
    scans: JoinSet<(Vec<u8>, Below)>,
    /// What is to be removed.
    pub judge: Judge,
    /// Paths that get what had another name, and that.
    renaming: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Paths that wait until something above them is decided.
    blocked: BTreeSet<Vec<u8>>,
    tries: BTreeMap<Vec<u8>, u32>,
    problems: BTreeMap<Vec<u8>, Why>,
    /// Conflict copies that were told of.
    copies: BTreeSet<Vec<u8>>,
    /// Paths that the server has told of since the table began.
    told: HashSet<Vec<u8>>,
    scanned: bool,
    complete: bool,
    away_since: Option<Instant>,
    paused_until: BootTime,
    started: Instant,
}

impl Engine {
    /// Begins with a look at all that is here.
    pub fn new(sides: Arc<Sides>, eyes: Arc<Eyes>, judge: Judge) -> Engine {
        let copies = sides.journal().copies().clone();
        let mut engine = Engine {
            sides,
            copies,
            eyes,
            queue: Queue::default(),
            tasks: JoinSet::new(),
            scans: JoinSet::new(),
            judge,
            renaming: BTreeMap::new(),
            blocked: BTreeSet::new(),
            tries: BTreeMap::new(),
            problems: BTreeMap::new(),
            told: HashSet::new(),
            scanned: false,
            complete: false,
            away_since: Some(Instant::now()),
            paused_until: BootTime::default(),
            started: Instant::now(),
        };
        engine.scan(Vec::new());
        engine
    }

    /// The time as the rules have it.
    pub fn now(&self) -> BootTime {
        BootTime(self.started.elapsed())
    }

    /// Whether there is nothing left that can be done.
    pub fn is_done(&self) -> bool {
        self.is_known() && self.queue.is_empty() && self.scans.is_empty() && self.judge.is_idle()
    }

    /// Whether both sides were looked at as a whole.
    pub fn is_known(&self) -> bool {
        self.scanned && self.complete
    }

    /// For how long the server has not answered.
    pub fn away(&self) -> Option<Duration> {
        self.away_since.map(|since| since.elapsed())
    }

    /// What cannot be synced.
    pub fn problems(&self) -> impl Iterator<Item = Failure> {
        self.problems.iter().map(|(path, why)| why.about(path))
    }

    /// How it stands.
    pub fn report(&self) -> Report {
        let waiting = self.queue.len() + self.judge.len() + self.scans.len() + self.blocked.len();
        let line = |failure: Failure| failure.brief().to_owned();
        let journal = self.sides.journal();
        let copies = journal.copies().iter().map(|copy| crate::text::safe(copy).into()).collect();
        Report {
            waiting: waiting + usize::from(!self.is_known()),
            copies,
            stopped: self.judge.stopped.clone(),
            away: self.away_since.is_some_and(|since| since.elapsed() > AWAY),
            problems: self.problems().map(line).collect(),
        }
    }

    /// Begins what is due.
    pub fn begin(&mut self) -> Result<()> {
        let now = self.now();
        if self.is_known() && self.away_since.is_none() {
            let calm = self.tasks.is_empty()
                && self.scans.is_empty()
                && self.queue.next_deadline().is_none_or(|due| due > now + NEAR);
            for (path, last) in self.judge.judge(&self.sides, now, calm)? {
                self.queue.add(&path, now, last);
            }
        }
        while self.tasks.len() < AT_ONCE
            && now >= self.paused_until
            && let Some((path, last)) = self.queue.begin(now)
        {
            let turn = Turn { last, remove: self.judge.may_remove(&path) };
            let sides = self.sides.clone();
            self.tasks.spawn(async move {
                let settled = Box::pin(settle(&sides, &path, turn)).await;
                (path, settled)
            });
        }
        Ok(())
    }

    /// Waits until a path or a look is done, or one is due.
    pub async fn next(&mut self) -> Result<()> {
        let due = self.queue.next_deadline().filter(|_| self.tasks.len() < AT_ONCE);
        let due = due.map(|due| due.max(self.paused_until).since(self.now()));
        let pause = due.into_iter().chain([self.judge.pause()]).min().unwrap_or_default();
        tokio::select! {
            Some(ended) = self.tasks.join_next() => {
                let (path, settled) = joined(ended);
                self.settled(path, settled)
            }
            Some(ended) = self.scans.join_next() => {
                let (from, below) = joined(ended);
                self.scanned(&from, below);
                Ok(())
            }
            () = tokio::time::sleep(pause) => Ok(()),
        }
    }

    fn settled(
        &mut self,
        path: Vec<u8>,
        settled: std::result::Result<Settled, Trouble>,
    ) -> Result<()> {
        let now = self.now();
        if let Ok(Settled::Renamed(from, follow)) = &settled
            && self.queue.take(&path, from)
        {
            self.rename(path, from.clone(), *follow);
            return Ok(());
        }
        self.done(&path);
        let tries = self.tries.remove(&path).unwrap_or_default();
        if releases_entries(&settled) {
            self.unblock(&path);
        }
        let (pause, last) = match settled {
            Ok(Settled::InStep) => return Ok(()),
            Ok(Settled::Remove { here, file }) => {
                self.judge.add(path, Some(here), file, now);
                return Ok(());
            }
            Ok(Settled::ComesBack) => {
                self.judge.add(path, None, true, now);
                return Ok(());
            }
            Ok(Settled::Copied(copy)) => {
                self.queue_records(&path);
                self.queue.add(&copy, now, false);
                self.scan(copy);
                (Duration::ZERO, false)
            }
            // Something is under way there; nothing is removed meanwhile.
            Ok(Settled::Renamed(..)) => {
                self.queue.add(&path, now + SOON, false);
                return Ok(());
            }
            Ok(Settled::Again { last }) if tries < 3 => (Duration::ZERO, last),
            Ok(Settled::Again { last }) => (backoff(tries, 20, CHANGING_MAX), last),
            Err(Trouble::Blocked) if path.contains(&b'/') => {
                self.look_at(split(&path).0, now);
                self.blocked.insert(path);
                return Ok(());
            }
            // A top-level path has no ancestor whose decision would unblock it.
            Err(Trouble::Changed | Trouble::Blocked) => (backoff(tries, 20, CHANGING_MAX), false),
            Err(Trouble::NotEmpty) => (EMPTYING, false),
            Err(Trouble::Wait(pause)) => (pause, false),
            Err(Trouble::Away) => {
                self.away_since.get_or_insert_with(Instant::now);
                self.paused_until = now + AWAY;
                self.queue.add(&path, now, false);
                return Ok(());
            }
            Err(Trouble::Refused(why)) => {
                return self.refused(path, why, tries, backoff(tries, 5000, REFUSED_MAX));
            }
            Err(Trouble::Fatal(failure)) => return Err(failure),
        };
        if tries >= TRIES_MAX && self.judge.once {
            self.problems.insert(path, Why::Rule("it keeps changing"));
            return Ok(());
        }
        self.queue.add(&path, now + pause, last);
        self.tries.insert(path, tries + 1);
        Ok(())
    }

    /// Names a conflict copy when it is new, whichever machine has made it.
    fn tell_of_copy(&mut self, path: &[u8]) {
        let is_copy = self.sides.journal().copies().contains(path);
        if is_copy && self.copies.insert(path.to_vec()) && !self.judge.once {
            let text = "a conflict copy: compare it with the file, and remove or rename it";
            complain(&Failure::new(crate::text::safe(path), text));
        }
    }

    /// A path is not under way any more.
    fn done(&mut self, path: &[u8]) {
        self.queue.done(path);
        self.blocked.remove(path);
        self.judge.forget(path);
        if let Some(from) = self.renaming.remove(path) {
            self.queue.done(&from);
            self.judge.forget_tree(&from);
            self.unblock(&from);
            self.queue_records(path);
            self.look_at(&from, self.now());
        }
        self.problems.remove(path);
        self.tell_of_copy(path);
    }

    /// Something was decided: has those looked at that waited for it.
    fn unblock(&mut self, path: &[u8]) {
        let waiting: Vec<Vec<u8>> = self.blocked.range(below(path)).cloned().collect();
        for path in waiting {
            self.blocked.remove(&path);
            self.look_at(&path, self.now() + SOON);
        }
    }

    /// Has the other side rename what was renamed on one.
    fn rename(&mut self, path: Vec<u8>, from: Vec<u8>, follow: Follow) {
        self.renaming.insert(path.clone(), from.clone());
        let sides = self.sides.clone();
        self.tasks.spawn(async move {
            let renamed = Box::pin(sides.rename(&from, &path, follow)).await;
            (path, renamed.map(|()| Settled::Again { last: false }))
        });
    }

    fn refused(&mut self, path: Vec<u8>, why: Why, tries: u32, pause: Duration) -> Result<()> {
        if !self.judge.once {
            if tries == 0 {
                complain(&why.about(&path));
            }
            self.queue.add(&path, self.now() + pause, false);
            self.tries.insert(path.clone(), tries + 1);
        }
        self.problems.insert(path, why);
        Ok(())
    }

    /// Looks at all below a directory here.
    fn scan(&mut self, from: Vec<u8>) {
        let (sides, eyes) = (self.sides.clone(), self.eyes.clone());
        self.scans.spawn_blocking(move || {
            let below = eyes.scan(&sides.root, &from, |path| sides.ignore.has(path));
            (from, below)
        });
    }

    /// Has all decided that is not as agreed.
    fn scanned(&mut self, from: &[u8], below: Below) {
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
        for (path, error) in below.closed {
            self.problems.insert(path, Why::System(error));
        }
        self.scanned |= from.is_empty();
    }

    /// A change here.
    pub fn seen(&mut self, seen: Seen) -> Result<()> {
        let calm = self.now() + CALM;
        match seen {
            Seen::Missed => self.scan(Vec::new()),
            Seen::Tree(path) if !self.sides.ignore.has(&path) => {
                self.look_at(&path, calm);
                self.scan(path);
            }
            // A directory that could not be read may be open now.
            Seen::Path(path) if self.problems.contains_key(&path) => self.seen(Seen::Tree(path))?,
            Seen::Path(path) if !self.sides.ignore.has(&path) => {
                // Mostly our own changes are as agreed.
                let spot = self.sides.root.spot(&path).ok().flatten();
                let meta = spot.and_then(|spot| spot.meta().ok().flatten());
                if !meta.as_ref().is_some_and(|meta| self.is_known_here(&path, meta)) {
                    self.look_at(&path, calm);
                    // The kernel tells only the name by which a file was written.
                    let linked = meta.filter(|meta| meta.nlink() > 1 && meta.is_file());
                    let linked = linked.map(|meta| Inodes { here: Some(meta.ino()), there: None });
                    let names = linked.map(|inodes| self.sides.journal().paths_of(inodes));
                    for path in names.transpose()?.unwrap_or_default() {
                        self.look_at(&path, calm);
                    }
                }
            }
            Seen::Tree(_) | Seen::Path(_) => {}
        }
        Ok(())
    }

    /// What the server says. Fails if it will not tell, as the directory has gone, for instance.
    pub fn told(&mut self, told: dfs_core::Result<Told>) -> Result<()> {
        let now = self.now();
        let told = match told {
            Ok(told) => told,
            Err(error) => {
                self.away_since.get_or_insert_with(Instant::now);
                let failure = Failure::of_server(&self.sides.remote, &error);
                let is_away = matches!(Trouble::from(error), Trouble::Away | Trouble::Wait(_));
                return if is_away { Ok(()) } else { Err(failure) };
            }
        };
        if told.begins {
            self.told.clear();
            self.complete = false;
            self.away_since = None;
            self.paused_until = now;
        }
        for path in told.gone {
            self.look_at(&path, now);
            self.queue_records(&path);
        }
        for entry in told.found {
            if !self.is_known_there(&entry) {
                self.look_at(&entry.path, now);
            }
            if !self.complete {
                self.told.insert(entry.path);
            }
        }
        if told.complete {
            let told = std::mem::take(&mut self.told);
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

    /// Whether something at the server is as both sides agreed.
    fn is_known_there(&self, entry: &Entry) -> bool {
        let journal = self.sides.journal();
        let (Some(record), Ok(there)) = (journal.get(&entry.path), stored(entry)) else {
            return false;
        };
        let noted = &record.stored;
        (noted.version, noted.ino) == (there.version, there.ino)
            && !entry.attr.has_xattrs
            && noted.state.kept == there.state.kept
            && is_like(&noted.state.thing, &there.state.thing)
    }

    /// Has a path decided, unless it is left alone.
    pub fn look_at(&mut self, path: &[u8], due: BootTime) {
        if !path.is_empty() && !self.sides.ignore.has(path) {
            self.queue.add(path, due, false);
        }
    }

    fn queue_records(&mut self, above: &[u8]) {
        let now = self.now();
        let below: Vec<Vec<u8>> =
            self.sides.journal().below(above).map(|(path, _)| path.clone()).collect();
        below.iter().for_each(|path| self.look_at(path, now));
    }

    /// Whether a local file is as both sides agreed.
    fn is_known_here(&self, path: &[u8], meta: &Metadata) -> bool {
        let stamp = Stamp::of(meta);
        let (journal, Some(kind)) = (self.sides.journal(), kind(meta)) else { return false };
        let Some(record) = journal.get(path) else { return false };
        // Others would have changed its ctime.
        let xattrs = record.stored.state.kept.xattrs;
        let kept = Kept::of(kind, meta.mode(), stamp.mtime, xattrs);
        let is_same = match record.stored.state.thing {
            Thing::Directory => meta.is_dir(),
            _ => record.stamp == stamp,
        };
        is_same && kept == record.stored.state.kept
    }
}

/// Whether the blocked paths below a path are tried again. A directory that waits to become empty
/// must release them, or each would wait for the other.
fn releases_entries(settled: &std::result::Result<Settled, Trouble>) -> bool {
    matches!(
        settled,
        Ok(Settled::InStep | Settled::Again { .. } | Settled::Copied(_)) | Err(Trouble::NotEmpty)
    )
}

/// The delay after `tries` attempts: `first_ms` for the first four, then doubling up to `max`.
fn backoff(tries: u32, first_ms: u64, max: Duration) -> Duration {
    Duration::from_millis(first_ms << tries.saturating_sub(3).min(16)).min(max)
}

fn complain(failure: &Failure) {
    // Nobody may read it.
    let _ = std::io::Write::write_all(&mut std::io::stderr(), failure.text().as_bytes());
}

/// Whether two things are of one kind; links are compared.
fn is_like(one: &Thing, other: &Thing) -> bool {
    matches!((one, other), (Thing::File { .. }, Thing::File { .. })) || one == other
}
