//! The state that a copy from or to another kind of store needs besides the rows of the tree.

use super::schema::{Leader, loaded};
use super::{SqliteStore, failed, tables};
use crate::metadata::logged;
use dfs_core::{OpId, Result, Seq, SessionId};

impl SqliteStore {
    /// The sequence number of the last commit.
    pub fn last_commit(&self) -> Result<Seq> {
        Ok(Seq(Leader::read(&self.readers.acquire())?.seq))
    }

    /// All numbers with their names, except for the position in this store's own log.
    pub fn numbers(&self) -> Result<Vec<(String, u64)>> {
        let conn = self.readers.acquire();
        let mut numbers = tables::NUMBER.all(&conn, "SELECT * FROM number", (), |row| {
            Ok(Ok((row.get::<_, String>(0)?, loaded(row, 1)?)))
        })?;
        numbers.retain(|(name, _)| !logged::POSITION.contains(&name.as_str()));
        Ok(numbers)
    }

    /// Calls `each` for every stored reply.
    pub(crate) fn each_answer(
        &self,
        mut each: impl FnMut((SessionId, OpId), Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        tables::ANSWER.scan(&self.readers.acquire(), "SELECT * FROM answer", (), |row| {
            let (key, answer) = tables::ANSWER.parse(row, |row| {
                Ok(Ok(((SessionId(loaded(row, 0)?), OpId(loaded(row, 1)?)), row.get(2)?)))
            })?;
            each(key, answer)
        })
    }

    /// Gives a new store the leader epoch of the store that it will be a copy of.
    pub fn set_epoch(&self, epoch: u16) -> Result<()> {
        let writer = self.writer.lock();
        let leader = Leader { epoch, ..Leader::read(&writer.conn)? };
        leader.write(&writer.conn).map_err(|e| failed("set the leader epoch", &e))
    }
}
