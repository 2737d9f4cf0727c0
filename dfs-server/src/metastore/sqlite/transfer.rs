//! The state that a copy from or to another kind of store needs besides the rows of the tree.

use super::schema::loaded;
use super::{SqliteStore, failed};
use crate::metastore::Read;
use dfs_core::{Result, Seq};
use std::sync::PoisonError;

impl SqliteStore {
    /// The sequence number of the last commit.
    pub fn last_commit(&self) -> Result<Seq> {
        let seq = self.readers.lend().query_row("SELECT seq FROM leader", (), |row| loaded(row, 0));
        seq.map(Seq).map_err(|e| failed("read the last commit", &e))
    }

    /// All numbers, with their names.
    pub fn numbers(&self) -> Result<Vec<(String, u64)>> {
        let names = || -> rusqlite::Result<Vec<String>> {
            let conn = self.readers.lend();
            let mut statement = conn.prepare("SELECT name FROM number")?;
            statement.query_map((), |row| row.get(0))?.collect()
        };
        let mut numbers = Vec::new();
        for name in names().map_err(|e| failed("list the numbers", &e))? {
            numbers.extend(self.number(&name)?.map(|value| (name, value)));
        }
        Ok(numbers)
    }

    /// Gives a new store the leader epoch of the store that it will be a copy of.
    pub fn set_epoch(&self, epoch: u16) -> Result<()> {
        let writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let set = writer.conn.execute("UPDATE leader SET epoch = ?1", [epoch]);
        set.map(drop).map_err(|e| failed("set the leader epoch", &e))
    }
}
