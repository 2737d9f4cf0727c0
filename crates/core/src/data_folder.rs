//! Names in the data folder of a server that others know, too: a backup is such a folder.

/// Locked by whoever uses the folder (flock(2)).
pub const LOCK: &str = "lock";
/// Makes the folder a backup, which it is no more when a server has used it: a folder for what arrives of the
/// next one.
pub const BACKUP: &str = "backup";
/// What `mkfs` leaves in a new file system.
pub const LOST_FOUND: &str = "lost+found";
