//! Changes to metadata that no server uses, for administrative commands.

use super::datadir::DataDir;
use super::metadata::number_names::AUTHENTICATION_REQUIRED;
use super::metadata::{
    self, Batch, Durability, MetaStore, PostgresStore, PostgresUrl, Read, SqliteStore,
};
use dfs_core::{Code, FsError, Result, Seq};
use std::time::Duration;

/// PostgreSQL takes a moment to notice that a name server has exited.
const DISCONNECT_CHECKS: u32 = 20;
const DISCONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Sets or clears a flag in metadata that no server uses.
pub fn mark(
    store: &dyn MetaStore,
    epoch: u16,
    last: Seq,
    flag: &'static str,
    is_set: bool,
) -> Result<()> {
    let mut batch = Batch::default();
    batch.numbers.insert(flag.into(), is_set.into());
    store.commit(epoch, Seq(last.0 + 1), &batch, Durability::Strict)?;
    store.finish()
}

/// Like [`mark`], in a data directory.
pub fn mark_directory(data: &DataDir, flag: &'static str, is_set: bool) -> Result<()> {
    let last = SqliteStore::open(&data.meta_db())?.last_commit()?;
    let store = metadata::open(&data.meta_db())?;
    mark(&store, store.epoch()?, last, flag, is_set)
}

/// Opens a database that holds a file system and that no name server is connected to.
pub fn open_unused(url: &str) -> Result<PostgresStore> {
    // In a store of its own, whose connection does not count as a name server below.
    let required = PostgresStore::open(url)?.number(AUTHENTICATION_REQUIRED)?;
    let is_confidential = required.is_some_and(|flag| flag != 0);
    let store = PostgresStore::open(PostgresUrl { text: url.into(), is_confidential })?;
    for _ in 0..DISCONNECT_CHECKS {
        if !store.has_other_clients()? {
            return match store.inodes()? {
                0 => Err(FsError::new(Code::NotFound, "the database holds no file system")),
                _ => Ok(store),
            };
        }
        std::thread::sleep(DISCONNECT_PAUSE);
    }
    let text = "a name server is connected to the database; nothing was changed\n\
                hint: stop all name servers first, or use `dfs backup` for a copy";
    Err(FsError::new(Code::Busy, text))
}
