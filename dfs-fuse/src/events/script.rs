//! The answers that the replay thread gets for its current system call.

use dfs_core::Ino;
use dfs_core::event::Link;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The numbers of stand-in inodes start here, above those of the tree and its history.
const FIRST_STAND_IN: u64 = 1 << 63;

/// A false answer to a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The name does not exist.
    Absent,
    /// It is a new stand-in file.
    File,
    /// It is a new stand-in directory.
    Directory,
    /// It is still this directory, as the kernel believes, even if that has moved since.
    Kept(Ino),
    /// It does not exist, unless it still leads to this inode.
    AbsentUnless(Ino),
}

struct Line {
    link: Link,
    answer: Answer,
    /// Whether the latest lookup of the name got the answer, and not the truth.
    is_given: bool,
}

/// The state that the replay thread shares with the driver.
#[derive(Default)]
pub(crate) struct Script {
    /// The replay thread, which never ends before the process; 0 until it has started.
    tid: AtomicU32,
    lines: Mutex<Vec<Line>>,
    stand_ins: AtomicU64,
}

/// Whether an inode exists only for the replay. Directories have odd numbers.
pub(crate) fn is_stand_in(ino: Ino) -> Option<Answer> {
    let kind = if ino.0 % 2 == 1 { Answer::Directory } else { Answer::File };
    (ino.0 >= FIRST_STAND_IN).then_some(kind)
}

impl Script {
    /// Makes the calling thread the replay thread, and returns its ID.
    pub(super) fn enter(&self) -> u32 {
        let tid = nix::unistd::gettid().as_raw().unsigned_abs();
        self.tid.store(tid, Ordering::SeqCst);
        tid
    }

    /// Whether a request is from the replay thread.
    pub(crate) fn is_caller(&self, tid: u32) -> bool {
        tid != 0 && tid == self.tid.load(Ordering::SeqCst)
    }

    /// Runs a system call with these answers. Also returns whether it got them all.
    pub(super) fn play<T>(&self, lines: &[(&Link, Answer)], call: impl FnOnce() -> T) -> (T, bool) {
        let line = |(link, answer): &(&Link, Answer)| Line {
            link: Link::clone(link),
            answer: *answer,
            is_given: false,
        };
        *self.lines.lock() = lines.iter().map(line).collect();
        let result = (call(), self.is_followed());
        self.lines.lock().clear();
        result
    }

    /// The answer to a lookup; `None` for the truth, which it gets unless the answer `is_harmless`.
    pub(super) fn answer(
        &self,
        link: &Link,
        is_harmless: impl FnOnce(Answer) -> bool,
    ) -> Option<Answer> {
        let mut lines = self.lines.lock();
        let line = lines.iter_mut().find(|line| line.link == *link)?;
        line.is_given = is_harmless(line.answer);
        line.is_given.then_some(line.answer)
    }

    /// Whether the current call got all its answers, so that the kernel may see it succeed.
    pub(crate) fn is_followed(&self) -> bool {
        let lines = self.lines.lock();
        !lines.is_empty() && lines.iter().all(|line| line.is_given)
    }

    /// Whether the current call was told that its name is absent, and is meant to create it.
    pub(crate) fn expects_absent(&self) -> bool {
        matches!(self.lines.lock()[..], [Line { answer: Answer::Absent, is_given: true, .. }])
    }

    /// The old and the new name, if the current call renames a real directory.
    pub(crate) fn moved_directory(&self) -> Option<(Link, Link)> {
        match &self.lines.lock()[..] {
            [Line { answer: Answer::Kept(_), link, .. }, to] => {
                Some((link.clone(), to.link.clone()))
            }
            _ => None,
        }
    }

    /// The number of a new stand-in.
    pub(crate) fn new_stand_in(&self, kind: Answer) -> Ino {
        let count = self.stand_ins.fetch_add(1, Ordering::Relaxed);
        Ino(FIRST_STAND_IN + 2 * count + u64::from(kind == Answer::Directory))
    }
}
