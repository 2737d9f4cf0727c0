//! File names in a server's data directory that are shared with the backup code.

/// Locked with flock(2) by the process that uses the directory.
pub const LOCK: &str = "lock";
/// The staging directory for the next backup. Its presence marks the data directory as a backup,
/// until a server uses it.
pub const BACKUP: &str = "backup";
/// The directory that `mkfs` creates in a new file system.
pub const LOST_FOUND: &str = "lost+found";
