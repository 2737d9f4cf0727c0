//! Names of configuration values that need special handling when a store is copied or rolled back.

/// Inode numbers below this one may be in use.
pub const INO_LIMIT: &str = "ino_limit";
/// Content versions below this one may be in use.
pub const VER_LIMIT: &str = "maxver";
/// Identifies the place from which this metadata was last served.
#[doc(hidden)]
pub const HOME: &str = "home";
/// The place of all name servers of a database.
#[doc(hidden)]
pub const DATABASE_HOME: u64 = 1;
/// Set once the first persistent lock has been taken.
pub const PERSISTENT_LOCKS_USED_KEY: &str = "standing";
/// The last leader epoch whose reference counts were complete.
pub const COUNTED_EPOCH: &str = "counted_epoch";
/// 1 while deletion is suspended.
pub const SUSPENDED: &str = "deletion_suspended";
/// 1 in metadata that `dfs-server metadata` has moved elsewhere.
pub const MOVED: &str = "moved";
/// 1 if the file system may be served only with authentication.
#[doc(hidden)]
pub const AUTHENTICATION_REQUIRED: &str = "authentication_required";
/// 1 if the member list may lack revocations, until a start has suspended its members.
pub const MEMBERS_RESTORED: &str = "members_restored";
/// 1 once a server that records the lookups of sessions has started.
pub const RECORDS_LOOKUPS: &str = "records_lookups";
/// The last leader epoch in which the file stores had a copy of all groups of inodes that are not
/// marked as changed. `u64::MAX` if their copy is of another history.
pub const COPIED_EPOCH: &str = "copied_epoch";
/// The last leader epoch that kept path records.
pub const NAMED_EPOCH: &str = "named_epoch";
/// Replica versions up to this one may have been named without a path record.
pub const UNRECORDED_VERSIONS: &str = "unrecorded_versions";
/// The last leader epoch of a release after aa3fa6a.
#[doc(hidden)]
pub const RECENT_EPOCH: &str = "recent_epoch";
/// The last leader epoch that followed one of an earlier release.
#[doc(hidden)]
pub const UPGRADE_EPOCH: &str = "upgrade_epoch";
/// Entries of the trash with a lower ID may be missing from its index by directory.
#[doc(hidden)]
pub const TRASH_INDEX_FROM: &str = "trash_index_from";
/// When the snapshot of the last complete backup was taken, in seconds since the Unix epoch.
pub const LAST_BACKUP: &str = "last_backup_s";
/// When the last scrub ended, in seconds since the Unix epoch.
pub const LAST_SCRUB: &str = "last_scrub_s";
/// The ID of the volume that holds the file data, if that is in a bucket.
pub const BUCKET_VOLUME: &str = "bucket_volume";
/// Identifies the place in which this metadata has owned its bucket; 0 in a restored copy.
pub const BUCKET_HOME: &str = "bucket_home";
/// The ID of the newest data key of that volume; 0 without encryption.
pub const BUCKET_KEY: &str = "bucket_key";
/// 1 once the objects from before the bucket were uploaded.
pub const BUCKET_FILLED: &str = "bucket_filled";
