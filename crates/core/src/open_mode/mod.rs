//! Chooses the I/O mode of each handle of an inode (PROTOCOL 5.6). While handles are open, the
//! kernel ties the inode to one mode and fails an incompatible open with `EIO`.
//!
//! The caller consults this state machine under the inode's lock before answering an open, and
//! reports each close. It never produces a combination that the kernel refuses.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

/// The kind of access requested, as far as it affects the mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenKind {
    /// Reading only.
    Read,
    /// Writing, at offsets that the kernel chooses.
    Write,
    /// Bypasses the page cache: `O_APPEND`, `O_DIRECT`, write-only rewrites, or snapshot reads.
    Direct,
}

/// The conditions for passthrough, as determined by the caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Env {
    /// Kernel, privileges, options and cache file system allow passthrough, for this file too.
    pub available: bool,
    /// The working file is complete and verified.
    pub whole: bool,
}

/// How the open is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpenAs {
    /// The kernel reads the working file itself.
    Passthrough,
    /// Backed by the working file, but reads and writes come to the daemon (`DIRECT_IO`).
    PassthroughDirect,
    /// Through the kernel's page cache.
    Cached,
    /// Every read and write comes to the daemon (`DIRECT_IO`).
    Direct,
}

/// The current I/O mode of an inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// No handle is open.
    #[default]
    Idle,
    /// Handles are backed by the working file, all by the same registration.
    Passthrough,
    /// Handles use the page cache; some may be direct.
    Cached,
    /// All handles are direct. The kernel allows any next mode, but only `Cached` is used, which is
    /// good enough for an appender with concurrent readers.
    Direct,
}

/// The mode of one inode and its open handles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenMode {
    mode: Mode,
    handles: u64,
    /// Handles that are expected to be closed soon.
    closing: BTreeSet<u64>,
}

impl OpenMode {
    /// The way the inode is used now.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Handles open now.
    pub fn handles(&self) -> u64 {
        self.handles
    }

    /// A descriptor of the handle `fh` was closed (FLUSH). Nearly always it was the only one, and the
    /// kernel has sent the end of the handle (RELEASE) before any later open.
    pub fn closing(&mut self, fh: u64) {
        self.closing.insert(fh);
    }

    /// Whether an open should wait, because all handles that prevent passthrough are closing.
    pub fn ends_soon(&self) -> bool {
        let passed = matches!(self.mode, Mode::Idle | Mode::Passthrough);
        !passed && self.closing.len() as u64 == self.handles
    }

    /// Records that the wait timed out, so the handles have other descriptors. No open waits for
    /// them again until the next FLUSH.
    pub fn close_wait_expired(&mut self) {
        self.closing.clear();
    }

    /// Decides how one more handle is opened and counts it. If the open then fails for another
    /// reason, call [`close`](OpenMode::close) to take it back.
    pub fn open(&mut self, kind: OpenKind, env: Env) -> OpenAs {
        let answer = match (self.mode, kind) {
            (Mode::Idle, OpenKind::Read) if env.available && env.whole => OpenAs::Passthrough,
            (Mode::Passthrough, OpenKind::Read) if env.whole => OpenAs::Passthrough,
            (Mode::Passthrough, _) => OpenAs::PassthroughDirect,
            (_, kind) => without_passthrough(kind),
        };
        self.mode = match (self.mode, answer) {
            (_, OpenAs::Passthrough | OpenAs::PassthroughDirect) => Mode::Passthrough,
            (_, OpenAs::Cached) | (Mode::Cached, OpenAs::Direct) => Mode::Cached,
            (_, OpenAs::Direct) => Mode::Direct,
        };
        self.handles += 1;
        answer
    }

    /// The kernel refused the backing file, so it has no passthrough handle for this inode and all
    /// counted handles use another mode. Returns the mode for this one.
    pub fn fall_back(&mut self, kind: OpenKind) -> OpenAs {
        assert!(self.handles > 0, "a handle that falls back was counted");
        self.mode = Mode::Cached;
        without_passthrough(kind)
    }

    /// The handle `fh` is gone; with the last one the inode may be used in another way.
    ///
    /// # Panics
    /// If no handle is open.
    pub fn close(&mut self, fh: u64) {
        assert!(self.handles > 0, "closed a handle that was not open");
        self.handles -= 1;
        self.closing.remove(&fh);
        if self.handles == 0 {
            self.mode = Mode::Idle;
        }
    }
}

fn without_passthrough(kind: OpenKind) -> OpenAs {
    match kind {
        OpenKind::Direct => OpenAs::Direct,
        OpenKind::Read | OpenKind::Write => OpenAs::Cached,
    }
}
