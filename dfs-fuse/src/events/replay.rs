//! The thread that repeats changes as system calls on the mount.
//!
//! It waits for its own process, so it has no descriptors of that process, and cannot log. A call
//! on another file system would be real: all start from a root that the driver has confirmed, and
//! follow neither a symbolic link nor a mount point.

use super::{Answer, Events};
use crate::process::isolated;
use dfs_client::handover::{Key, Kind};
use dfs_core::Ino;
use dfs_core::event::{Action, Event, Link, Notice};
use dfs_core::name::Name;
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::{Errno, Result};
use rustix::mount::{OpenTreeFlags, open_tree};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

/// The root is opened again after this time, so that a burst does not keep the mount alive.
const TURN: Duration = Duration::from_millis(100);
/// Attempts of a call. A lookup by another thread can remove its stand-in.
const TRIES: usize = 4;
const PATH_ONLY: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Raises events until the process ends.
pub(super) fn run(events: &Events, mountpoint: &Path) {
    // A successor must refuse this thread's requests, because they would be real.
    let key = Key(Kind::ReplayThread, events.script.enter().into(), std::process::id().into());
    events.vfs.client().table().put(key, || ());
    let is_isolated = isolated::keep_only(None).is_ok();
    // The directories that are still to be told of a gap.
    let mut behind = Vec::new();
    loop {
        let mut next = Some(next_work(events, &mut behind, true).expect("it waits"));
        let until = Instant::now() + TURN;
        let replay = is_isolated.then(|| Replay::open(events, mountpoint).ok()).flatten();
        while let Some(work) = next {
            let done = replay.as_ref().ok_or(Errno::NODEV).and_then(|it| it.raise(&work));
            let is_lost = done.is_err() && matches!(work, Work::Event(_));
            crate::metrics::count_events(done.is_ok().into(), is_lost.into());
            next =
                (Instant::now() < until).then(|| next_work(events, &mut behind, false)).flatten();
        }
    }
}

enum Work {
    Event(Notice),
    /// Tells the watchers of a directory that they may have missed something.
    Gap(Ino),
}

fn next_work(events: &Events, behind: &mut Vec<Ino>, waits: bool) -> Option<Work> {
    let mut backlog = events.backlog.lock();
    loop {
        if behind.is_empty() && std::mem::take(&mut backlog.has_gap) {
            behind.extend(events.known.directories().into_iter().map(|(_, dir)| dir));
            behind.push(events.vfs.root());
        }
        let work =
            behind.pop().map(Work::Gap).or_else(|| backlog.queue.pop_notice().map(Work::Event));
        if work.is_some() || !waits {
            return work;
        }
        events.added.wait(&mut backlog);
    }
}

struct Replay<'a> {
    events: &'a Events,
    root: OwnedFd,
}

/// A name with its open directory.
struct At<'a>(OwnedFd, &'a Link);

impl At<'_> {
    fn name(&self) -> &[u8] {
        self.1.name.as_bytes()
    }
}

fn open_below(dir: &OwnedFd, path: impl rustix::path::Arg) -> Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    fs::openat2(dir, path, PATH_ONLY, Mode::empty(), resolve)
}

/// Fails if the kernel, or a filter of system calls, does not allow `openat2`.
pub(crate) fn check_support() -> Result<()> {
    open_below(&fs::open("/", PATH_ONLY, Mode::empty())?, ".").map(drop)
}

/// Raises `IN_ATTRIB` with `UTIME_NOW`, and `IN_MODIFY` with `UTIME_OMIT`.
fn touch(file: &OwnedFd, access_time: fs::Nsecs) -> Result<()> {
    let time = |tv_nsec| fs::Timespec { tv_sec: 0, tv_nsec };
    let times =
        fs::Timestamps { last_access: time(access_time), last_modification: time(fs::UTIME_NOW) };
    fs::utimensat(file, "", &times, AtFlags::EMPTY_PATH)
}

/// Raises `IN_MODIFY`, or `IN_ATTRIB` for a user who does not own the file.
fn modify(file: &OwnedFd) -> Result<()> {
    // Only the owner may set one time alone.
    touch(file, fs::UTIME_OMIT).or_else(|_| touch(file, fs::UTIME_NOW))
}

/// Raises `IN_CLOSE_WRITE`.
fn close(file: &OwnedFd) -> Result<()> {
    // A program cannot be started while its file is open for writing.
    let mode = fs::fstat(file)?.st_mode;
    if FileType::from_raw_mode(mode) != FileType::RegularFile || mode & 0o111 != 0 {
        return Ok(());
    }
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let path = format!("/proc/thread-self/fd/{}", file.as_raw_fd());
    fs::open(path, flags, Mode::empty()).map(drop)
}

/// A name in the root that no program looks up.
fn unused_name(events: &Events) -> Result<Link> {
    let name = format!(".dfs-events-{}", events.script.new_stand_in(Answer::File));
    let name = Name::new(name.as_bytes()).map_err(|_| Errno::INVAL)?;
    Ok(Link { dir: events.vfs.root(), name })
}

fn repeat(mut attempt: impl FnMut() -> Result<()>) -> Result<()> {
    (1..TRIES).fold(attempt(), |done, _| done.or_else(|_| attempt()))
}

impl<'a> Replay<'a> {
    /// Fails unless the driver gets this thread's lookup in what is now at the mount point.
    fn open(events: &'a Events, mountpoint: &Path) -> Result<Replay<'a>> {
        // A private copy of the mount, which only root may make, does not keep it busy.
        let private = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let root = open_tree(CWD, mountpoint, private)
            .or_else(|_| fs::open(mountpoint, PATH_ONLY, Mode::empty()))?;
        let link = unused_name(events)?;
        let look_up = || open_below(&root, link.name.as_bytes()).map(drop);
        let (_, is_ours) = events.script.play(&[(&link, Answer::Absent)], look_up);
        is_ours.then_some(Replay { events, root }).ok_or(Errno::XDEV)
    }

    fn raise(&self, work: &Work) -> Result<()> {
        let Notice { event, is_finished } = match work {
            Work::Gap(dir) => return touch(&self.directory(*dir)?, fs::UTIME_NOW),
            Work::Event(notice) => notice,
        };
        let kind = if event.is_directory { Answer::Directory } else { Answer::File };
        let link = &event.link;
        let changed = |link| repeat(|| touch(&self.inode(link, kind)?, fs::UTIME_NOW));
        let closed = |link| match is_finished {
            true => repeat(|| close(&self.inode(link, kind)?)),
            false => Ok(()),
        };
        // A name in use gets `IN_ATTRIB` in place of its event.
        let in_use = |link| changed(link).and(Err(Errno::BUSY));
        match &event.action {
            Action::Changed => changed(link),
            Action::Written if *is_finished => closed(link),
            Action::Written => repeat(|| modify(&self.inode(link, kind)?)),
            Action::Removed => repeat(|| self.remove(&self.at(link)?, kind)),
            Action::Created => {
                let created = repeat(|| self.create(&self.at(link)?, kind));
                created.or_else(|_| in_use(link)).and(closed(link))
            }
            Action::MovedTo(to) if to.dir == Link::HIDDEN => repeat(|| self.move_out(link, kind)),
            Action::MovedTo(to) => {
                let moved_in =
                    || repeat(|| self.move_in(to, kind)).or_else(|_| in_use(to).and(closed(to)));
                let moved = match link.dir == Link::HIDDEN {
                    true => moved_in(),
                    false => repeat(|| self.rename(event, to, kind)).or_else(|_| {
                        let removed = repeat(|| self.remove(&self.at(link)?, kind));
                        removed.and(moved_in()).and(Err(Errno::BUSY))
                    }),
                };
                if event.is_directory && self.events.known.has(event.ino) {
                    // Working directories must follow, even if a stand-in has moved.
                    let _ =
                        self.directory(to.dir).and_then(|it| open_below(&it, to.name.as_bytes()));
                }
                moved
            }
        }
    }

    /// Opens a directory where the kernel has it. The event of its move may still be queued.
    fn directory(&self, dir: Ino) -> Result<OwnedFd> {
        let path = self.events.known.path(dir).ok_or(Errno::NOENT)?;
        path.iter().try_fold(open_below(&self.root, ".")?, |above, (link, ino)| {
            let (at, kept) = (At(above, link), Answer::Kept(*ino));
            let open =
                || self.events.script.play(&[(link, kept)], || open_below(&at.0, at.name())).0;
            let opened = open().or_else(|_| {
                self.expose(&at, kept);
                open()
            })?;
            (fs::fstat(&opened)?.st_ino == ino.0).then_some(opened).ok_or(Errno::BUSY)
        })
    }

    /// Opens the directory of a name, and lets the kernel drop the name if it is outdated. The kernel
    /// must not get a newer inode for it, which would then be in use.
    fn at<'l>(&self, link: &'l Link) -> Result<At<'l>> {
        let (at, known) = (At(self.directory(link.dir)?, link), &self.events.known);
        let began = Instant::now();
        if let Some(occupant) = known.occupant(link) {
            let lines = [(link, Answer::AbsentUnless(occupant.ino))];
            let (found, _) = self.events.script.play(&lines, || open_below(&at.0, at.name()));
            if found.is_err_and(|errno| errno == Errno::NOENT) {
                known.set_absent(link, began);
            }
        }
        Ok(at)
    }

    fn play(&self, lines: &[(&Link, Answer)], call: impl FnOnce() -> Result<()>) -> Result<()> {
        self.events.script.play(lines, call).0.map_err(|_| Errno::BUSY)
    }

    /// Makes the kernel forget that a name is absent. Only an exclusive creation always asks.
    fn expose(&self, at: &At<'_>, kind: Answer) {
        // The answer makes it fail.
        let _ = self.play(&[(at.1, kind)], || fs::mkdirat(&at.0, at.name(), Mode::empty()));
    }

    fn create(&self, at: &At<'_>, kind: Answer) -> Result<()> {
        self.play(&[(at.1, Answer::Absent)], || match kind {
            Answer::Directory => fs::mkdirat(&at.0, at.name(), Mode::empty()),
            _ => fs::mknodat(&at.0, at.name(), FileType::RegularFile, Mode::empty(), 0),
        })
    }

    fn remove(&self, at: &At<'_>, kind: Answer) -> Result<()> {
        let flags = if kind == Answer::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        self.expose(at, kind);
        self.play(&[(at.1, kind)], || fs::unlinkat(&at.0, at.name(), flags))
    }

    /// Moves a directory that the kernel has, with its watches, and otherwise a stand-in.
    fn rename(&self, event: &Event, to: &Link, kind: Answer) -> Result<()> {
        let (link, to) = (&event.link, self.at(to)?);
        let (from, kind) = match event.is_directory && self.events.known.is_at(event.ino, link) {
            true => (At(self.directory(link.dir)?, link), Answer::Kept(event.ino)),
            false => (self.at(link)?, kind),
        };
        self.move_name(&from, &to, kind)
    }

    /// Raises only `IN_MOVED_TO`.
    fn move_in(&self, to: &Link, kind: Answer) -> Result<()> {
        let (dir, from) = self.hidden(to)?;
        self.move_name(&At(dir, &from), &self.at(to)?, kind)
    }

    /// Raises only `IN_MOVED_FROM`.
    fn move_out(&self, from: &Link, kind: Answer) -> Result<()> {
        let (dir, to) = self.hidden(from)?;
        self.move_name(&self.at(from)?, &At(dir, &to), kind)
    }

    /// Opens a stand-in directory, which has no watchers. Returns it with the name of `link` in it.
    fn hidden(&self, link: &Link) -> Result<(OwnedFd, Link)> {
        let place = unused_name(self.events)?;
        let open = || open_below(&self.root, place.name.as_bytes());
        let dir = self.events.script.play(&[(&place, Answer::Directory)], open).0?;
        let link = Link { dir: Ino(fs::fstat(&dir)?.st_ino), name: link.name.clone() };
        Ok((dir, link))
    }

    fn move_name(&self, from: &At<'_>, to: &At<'_>, kind: Answer) -> Result<()> {
        self.expose(from, kind);
        let lines = [(from.1, kind), (to.1, Answer::Absent)];
        let rename = || fs::renameat(&from.0, from.name(), &to.0, to.name());
        // If both names lead to the directory, the call succeeds without an event.
        match self.events.script.play(&lines, rename) {
            (Ok(()), true) => Ok(()),
            _ => Err(Errno::BUSY),
        }
    }

    /// Opens the inode of a name. If the kernel has the real one, that may be watched itself.
    fn inode(&self, link: &Link, kind: Answer) -> Result<OwnedFd> {
        let at = self.at(link)?;
        let open = || open_below(&at.0, at.name());
        let file = match self.events.known.occupant(link) {
            Some(_) => open(),
            None => {
                self.expose(&at, kind);
                self.events.script.play(&[(link, kind)], open).0
            }
        };
        file.map_err(|_| Errno::BUSY)
    }
}
