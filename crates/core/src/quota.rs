//! Usage and quotas of directories, users and groups (`docs/internals/design/quotas.md`).

use crate::Ino;
use crate::attr::{Attr, Kind};
use crate::limits::{INLINE_MAX, RESERVED_PER_SESSION};
use std::fmt;

/// What one client can have acknowledged before the server sees it. Directories are not delegated
/// within this margin of a limit, and acknowledged changes may exceed a limit by it.
pub const MARGIN: Usage = Usage {
    bytes: RESERVED_PER_SESSION as i64 * INLINE_MAX as i64,
    inodes: RESERVED_PER_SESSION as i64,
    directories: 0,
};

/// The bearer of usage and limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Account {
    /// Everything below a directory.
    Directory(Ino),
    /// The inodes that a user owns.
    User(u32),
    /// The inodes of a group.
    Group(u32),
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Account::Directory(dir) => write!(f, "directory {dir}"),
            Account::User(uid) => write!(f, "user {uid}"),
            Account::Group(gid) => write!(f, "group {gid}"),
        }
    }
}

/// A total, or a change of one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Stored bytes, without holes and replicas.
    pub bytes: i64,
    /// Inodes of all kinds.
    pub inodes: i64,
    /// The directories among them.
    pub directories: i64,
}

impl Usage {
    /// What one inode counts as.
    pub fn of(attr: &Attr) -> Usage {
        let bytes = i64::try_from(attr.blocks.saturating_mul(512)).unwrap_or(i64::MAX);
        Usage { bytes, inodes: 1, directories: (attr.kind == Kind::Directory).into() }
    }

    /// The sum. Clones can exceed any total, so it wraps, which a later subtraction undoes.
    #[must_use]
    pub fn plus(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes.wrapping_add(other.bytes),
            inodes: self.inodes + other.inodes,
            directories: self.directories + other.directories,
        }
    }

    /// The change that undoes this one.
    #[must_use]
    pub fn negated(self) -> Usage {
        let Usage { bytes, inodes, directories } = self;
        Usage { bytes: bytes.wrapping_neg(), inodes: -inodes, directories: -directories }
    }
}

/// How quotas apply to a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enforcement {
    /// It is never refused.
    Exempt,
    /// It may not grow an account beyond its limit.
    Exact,
    /// Its client may have reported success already, so the [`MARGIN`] of each of this many
    /// clients applies.
    Acknowledged(u32),
}

/// The limits of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Most bytes.
    pub bytes: Option<u64>,
    /// Most inodes.
    pub inodes: Option<u64>,
}

impl Limits {
    /// The bytes and inodes that are left at this usage; negative above a limit.
    fn room(&self, usage: Usage) -> [i128; 2] {
        let room = |limit: Option<u64>, used: i64| {
            limit.map_or(i128::MAX / 2, i128::from) - i128::from(used)
        };
        [room(self.bytes, usage.bytes), room(self.inodes, usage.inodes)]
    }

    /// Whether a change from `before` to `after` is allowed. One that does not grow always is.
    pub fn admit(&self, before: Usage, after: Usage, enforcement: Enforcement) -> bool {
        let growth = after.plus(before.negated());
        let margin = match enforcement {
            Enforcement::Exempt => return true,
            Enforcement::Acknowledged(clients) if growth.bytes <= INLINE_MAX as i64 => {
                let times = |margin| margin * i64::from(clients);
                Usage { bytes: times(MARGIN.bytes), inodes: times(MARGIN.inodes), directories: 0 }
            }
            Enforcement::Acknowledged(_) | Enforcement::Exact => Usage::default(),
        };
        let [bytes, inodes] = self.room(after.plus(margin.negated()));
        (growth.bytes <= 0 || bytes >= 0) && (growth.inodes <= 0 || inodes >= 0)
    }

    /// Whether the usage is within the [`MARGIN`] of a limit.
    pub fn is_near(&self, usage: Usage) -> bool {
        self.room(usage.plus(MARGIN)).iter().any(|room| *room < 0)
    }

    /// The percentage that is used of the tighter limit.
    pub fn percent(&self, usage: Usage) -> u64 {
        let percent = |limit: Option<u64>, used: i64| match limit {
            None => 0,
            Some(0) => 100,
            Some(limit) => (i128::from(used.max(0)) * 100 / i128::from(limit)) as u64,
        };
        percent(self.bytes, usage.bytes).max(percent(self.inodes, usage.inodes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { bytes: Some(1 << 30), inodes: Some(5000) };

    fn usage(bytes: i64, inodes: i64) -> Usage {
        Usage { bytes, inodes, directories: 0 }
    }

    #[test]
    fn only_growth_beyond_a_limit_is_refused() {
        let admit = |before, after| LIMITS.admit(before, after, Enforcement::Exact);
        assert!(admit(usage(0, 0), usage(1 << 30, 5000)));
        assert!(
            !admit(usage(0, 0), usage((1 << 30) + 1, 1)) && !admit(usage(0, 0), usage(0, 5001))
        );
        assert!(admit(usage(3 << 30, 9), usage(2 << 30, 10)), "its bytes shrink");
        assert!(LIMITS.admit(usage(0, 0), usage(2 << 30, 0), Enforcement::Exempt));
    }

    #[test]
    fn acknowledged_changes_exceed_a_limit_by_at_most_the_margin() {
        let admit = |before: Usage, more| {
            LIMITS.admit(before, before.plus(more), Enforcement::Acknowledged(1))
        };
        let (full, file) = (usage(1 << 30, 5000), usage(INLINE_MAX as i64, 1));
        assert!(admit(full, file) && admit(full.plus(MARGIN).plus(file.negated()), file));
        assert!(!admit(full.plus(MARGIN), file));
        assert!(!admit(full, file.plus(file)), "a larger file waits for the server");
    }

    #[test]
    fn nearness_and_percentage_follow_the_tighter_limit() {
        assert!(!LIMITS.is_near(usage(1 << 29, 3976)) && LIMITS.is_near(usage(0, 3977)));
        assert!(!Limits::default().is_near(usage(i64::MAX / 2, 0)));
        assert_eq!(LIMITS.percent(usage(1 << 29, 4500)), 90);
    }
}
