//! Recognizes the files of a SQLite database, which are written under each other's locks
//! (PROTOCOL 2.3).

/// The smallest page size.
const PAGE_MIN: u64 = 512;

/// The name or path of the database, if `file` is that of a rollback journal.
pub fn database_of_journal(file: &[u8]) -> Option<&[u8]> {
    file.strip_suffix(b"-journal")
}

/// The name of the database that a journal, a log or its index belongs to; otherwise `file`.
pub fn database_name(file: &[u8]) -> &[u8] {
    let of_log = file.strip_suffix(b"-wal").or(file.strip_suffix(b"-shm"));
    of_log.or(database_of_journal(file)).unwrap_or(file)
}

/// Whether two different names in one directory belong to the same database.
#[doc(hidden)]
pub fn are_companions(file: &[u8], other: &[u8]) -> bool {
    file != other && database_name(file) == database_name(other)
}

/// Whether a file of this size can be a database. An empty or encrypted one has no header.
#[doc(hidden)]
pub fn may_be_database(size: u64) -> bool {
    size.is_multiple_of(PAGE_MIN)
}

/// Whether a file of this size can have pages of a database.
pub fn is_database_size(size: u64) -> bool {
    size > 0 && may_be_database(size)
}
