//! Integrity checks of one object or of all objects.

use super::{Entry, ObjectStore};
use dfs_core::extent::ObjectName;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};

/// How thoroughly objects are verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Length, footer and checksum table: one small read per object.
    Footers,
    /// All of the content.
    Content,
}

/// The totals of a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Objects found, including corrupt ones.
    pub objects: u64,
    /// Their total file size in bytes.
    pub bytes: u64,
    /// Objects that cannot be served.
    pub damaged: u64,
    /// Files that are not objects.
    pub foreign: u64,
}

/// The result of checking an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The content length in bytes.
    pub len: u64,
    /// The corrupt ranges.
    pub bad: Vec<Range>,
    /// Why the whole object is unreadable, if it is.
    pub lost: Option<&'static str>,
}

impl Health {
    /// The file does not exist.
    pub const MISSING: &str = "is missing";
    /// Its length, checksum table or footer is wrong.
    pub const MALFORMED: &str = "is cut off or damaged";
    /// The disk reports an error.
    pub const UNREADABLE: &str = "cannot be read";
    /// All values of [`Health::lost`].
    pub const FAULTS: [&str; 3] = [Self::MISSING, Self::MALFORMED, Self::UNREADABLE];

    /// Whether the object passed the check.
    pub fn is_intact(&self) -> bool {
        self.lost.is_none() && self.bad.is_empty()
    }
}

impl ObjectStore {
    /// Checks the integrity of one object.
    pub fn examine(&self, name: ObjectName, depth: Depth) -> Health {
        let lost = |why| Health { len: 0, bad: Vec::new(), lost: Some(why) };
        let sealed = match self.sealed(name) {
            Ok(sealed) => sealed,
            Err(error) if error.code == Code::NotFound => return lost(Health::MISSING),
            Err(error) if error.code == Code::BadChecksum => return lost(Health::MALFORMED),
            Err(_) => return lost(Health::UNREADABLE),
        };
        let bad = match depth {
            Depth::Footers => Vec::new(),
            Depth::Content => sealed.bad_blocks(&self.inner.buffers),
        };
        Health { len: sealed.len(), bad, lost: None }
    }

    /// Compares the content of one object with its checksums. Fails with `NotFound` or
    /// `BadChecksum`.
    pub fn verify(&self, name: ObjectName) -> Result<()> {
        self.sealed(name)?.verify()
    }

    /// Verifies all objects and calls `bad` for each corrupt object (the message names it) and each
    /// foreign file. Slow: run it in the background. Fails with `Io` if a directory cannot be read.
    pub fn check(&self, depth: Depth, bad: &mut dyn FnMut(&FsError)) -> Result<Checked> {
        let mut checked = Checked::default();
        for entry in self.list() {
            let (name, bytes) = match entry? {
                Entry::Object { name, bytes, .. } => (name, bytes),
                Entry::Foreign(path) => {
                    checked.foreign += 1;
                    let text = format!("{} is not an object", path.display());
                    bad(&FsError::new(Code::Invalid, text));
                    continue;
                }
            };
            let result = match depth {
                Depth::Footers => self.sealed(name).map(drop),
                Depth::Content => self.verify(name),
            };
            match result {
                // Removed since it was listed.
                Err(err) if err.code == Code::NotFound => continue,
                Err(err) => {
                    checked.damaged += 1;
                    bad(&err);
                }
                Ok(()) => {}
            }
            checked.objects += 1;
            checked.bytes += bytes;
        }
        Ok(checked)
    }
}
