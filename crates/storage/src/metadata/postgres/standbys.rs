//! Finds out whether a commit survives the loss of the primary server.

use super::address::Address;
use super::connection::{Connection, Failure, Query};

/// Whether commits wait for a standby, and whether one is connected. A sender with a database is for
/// logical replication, and the named programs only make backups. They do not count as standbys,
/// but may satisfy the wait. An ordinary role cannot read `sync_state`.
const STANDBYS: &str = r#"
WITH senders AS (
  SELECT process.datid IS NULL AND sender.application_name !~ '^(pg_receivewal|barman)' AS is_standby,
    ARRAY['*', lower(sender.application_name)] && regexp_split_to_array(
      lower(current_setting('synchronous_standby_names')), '[\s,()"]+') AS is_named
  FROM pg_stat_replication AS sender JOIN pg_stat_activity AS process USING (pid)
  WHERE sender.application_name <> 'pg_basebackup')
SELECT current_setting('synchronous_standby_names') <> ''
    AND (bool_or(is_named AND is_standby) OR NOT bool_or(is_named)) IS NOT FALSE,
  bool_or(is_standby) IS TRUE
FROM senders"#;

/// The standby servers of a metadata database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standbys {
    /// None is known.
    #[default]
    None,
    /// Durable commits wait for one.
    Synchronous,
    /// One is connected, and commits wait for none.
    Asynchronous,
    /// The connection string lists other servers. None is connected, and commits wait for none.
    Disconnected,
}

impl Standbys {
    /// Asks the primary.
    pub(super) async fn read(connection: &Connection, address: &Address) -> Result<Self, Failure> {
        let rows = connection.query_once(&Query::new(STANDBYS)).await?;
        let is_set = |column: usize| rows.iter().any(|row| row.get(column));
        Ok(match (is_set(0), is_set(1)) {
            (true, _) => Standbys::Synchronous,
            (_, true) => Standbys::Asynchronous,
            _ if address.endpoints.len() > 1 => Standbys::Disconnected,
            _ => Standbys::None,
        })
    }
}
