//! The metadata in PostgreSQL, for a name server that another one can follow (`--metadata postgresql://...`).
//!
//! The rows are those of the SQLite store, in a schema of their own; an inode's attributes are one value
//! (`codec/attr.rs`). A commit is one message with all of its statements. Its first one changes the row that has
//! the leader epoch, and fails if that is not the one of the commit: so a new leader waits for a commit that is under
//! way, and nothing of an old one follows it.

mod read;
mod walk;
mod workers;
mod write;

use super::damaged;
use dfs_core::{Code, FsError, Result};
use postgres::{Client, Config};
use rand::TryRng;
use std::str::FromStr;
use std::time::Duration;
use workers::Workers;

/// Connections that read at the same time.
const READERS: usize = 3;
/// A host that is there takes a connection sooner.
const CONNECT: Duration = Duration::from_secs(1);
/// A host that acknowledges nothing for so long is gone.
const SILENT: Duration = Duration::from_secs(4);

const TABLES: &str = "
CREATE TABLE config (name TEXT PRIMARY KEY, value BYTEA NOT NULL);
CREATE TABLE leader (
  id INT PRIMARY KEY CHECK (id = 0), epoch BIGINT NOT NULL, seq BIGINT NOT NULL, inodes BIGINT NOT NULL
);
INSERT INTO leader VALUES (0, 0, 0, 0);
CREATE TABLE number (name TEXT PRIMARY KEY, value BIGINT NOT NULL);
CREATE TABLE inode (ino BIGINT PRIMARY KEY, nlink BIGINT NOT NULL, unit BIGINT NOT NULL, attr BYTEA NOT NULL);
CREATE INDEX orphan ON inode (ino) WHERE nlink = 0;
CREATE TABLE dentry (
  dir BIGINT, cookie BIGINT, name BYTEA NOT NULL, ino BIGINT NOT NULL, kind BIGINT NOT NULL, PRIMARY KEY (dir, cookie)
);
CREATE TABLE xattr (ino BIGINT, name BYTEA, value BYTEA NOT NULL, PRIMARY KEY (ino, name));
CREATE TABLE stripe (
  ino BIGINT, idx BIGINT, objects BIGINT NOT NULL, extents BYTEA NOT NULL, PRIMARY KEY (ino, idx)
);
CREATE TABLE session (
  sid BIGINT PRIMARY KEY, epoch BIGINT NOT NULL, uuid BYTEA NOT NULL, verifier BYTEA NOT NULL,
  description TEXT NOT NULL, floor BIGINT NOT NULL, absent BOOLEAN NOT NULL
);
CREATE TABLE lost (sid BIGINT, ino BIGINT, locks BOOLEAN, fence BIGINT, PRIMARY KEY (sid, ino, locks, fence));
CREATE TABLE answer (sid BIGINT, op BIGINT, answer BYTEA NOT NULL, PRIMARY KEY (sid, op));
";
/// The format of these tables, as `config` has it.
const FORMAT: &[u8] = b"1";

/// See the module.
pub struct PostgresStore {
    config: Config,
    writer: Workers,
    readers: Workers,
}

fn failed(attempt: &str, error: &postgres::Error) -> FsError {
    let code = match error.code() {
        Some(code) if code.code().starts_with("53") => Code::NoSpace,
        _ => Code::Io,
    };
    let why = error.as_db_error().map_or_else(|| error.to_string(), |e| e.message().to_owned());
    FsError::new(code, format!("cannot {attempt}: PostgreSQL: {why}"))
}

impl PostgresStore {
    /// Connects to `postgresql://USER@HOST/DATABASE?options=...` and makes the tables if there are none. Several hosts
    /// may be named; the one that can be written to is used. Fails with `Invalid` for what is no such address.
    pub fn open(url: &str) -> Result<PostgresStore> {
        let mut config = Config::from_str(url)
            .map_err(|e| FsError::new(Code::Invalid, format!("'{url}': {e}")))?;
        config.application_name("dfs-server");
        config.target_session_attrs(postgres::config::TargetSessionAttrs::ReadWrite);
        // A host that is silent is given up soon: another one may lead by now.
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT).tcp_user_timeout(SILENT);
            config.keepalives_idle(SILENT).keepalives_interval(CONNECT).keepalives_retries(2);
        }
        let writer = Workers::start(&config, 1)?;
        writer.run(make)?;
        let readers = Workers::start(&config, READERS)?;
        Ok(PostgresStore { config, writer, readers })
    }

    /// Takes over the key behind the cookies of another store, whose names are to be kept here.
    pub fn set_cookie_key(&self, key: [u8; 16]) -> Result<()> {
        self.writer.run(move |client| {
            let write = "UPDATE config SET value = $1 WHERE name = 'cookie_key'";
            client.execute(write, &[&&key[..]]).map(drop).map_err(|e| failed("set the key", &e))
        })
    }
}

/// Makes the tables, or looks whether they are ours.
fn make(client: &mut Client) -> Result<()> {
    let fail = |e: postgres::Error| failed("make the tables", &e);
    let there = client
        .query_one("SELECT to_regclass('config') IS NOT NULL", &[])
        .map_err(fail)?
        .get::<_, bool>(0);
    if !there {
        let mut key = [0u8; 16];
        let random = rand::rngs::SysRng.try_fill_bytes(&mut key);
        random.map_err(|e| FsError::new(Code::Io, format!("no randomness: {e}")))?;
        let mut change = client.transaction().map_err(fail)?;
        change.batch_execute(TABLES).map_err(fail)?;
        let write = "INSERT INTO config VALUES ('format', $1), ('cookie_key', $2)";
        change.execute(write, &[&FORMAT, &&key[..]]).map_err(fail)?;
        return change.commit().map_err(fail);
    }
    let read = "SELECT value FROM config WHERE name = 'format'";
    let format: Vec<u8> = client.query_one(read, &[]).map_err(fail)?.get(0);
    match format == FORMAT {
        true => Ok(()),
        false => Err(damaged("the table config, or it is that of a newer dfs-server")),
    }
}

/// A server of its own for tests, if PostgreSQL is installed.
#[cfg(test)]
#[allow(dead_code, reason = "the end-to-end tests use all of it")]
pub(crate) mod server;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metastore::suite;

    #[test]
    fn postgres_store_passes_the_suite() {
        let server = server::Server::start();
        // Each read asks another process.
        suite::run_with(2, || (Box::new(PostgresStore::open(&server.database()).unwrap()), ()));
    }

    #[test]
    fn commit_waits_for_no_connection_that_was_lost() {
        use crate::metastore::{Batch, Durability, MetaStore, Read};
        let server = server::Server::start();
        let store = PostgresStore::open(&server.database()).unwrap();
        let epoch = store.raise_epoch().unwrap();
        server.cut_connections();
        let mut batch = Batch::default();
        batch.numbers.insert("a".into(), 7);
        store.commit(epoch, dfs_core::Seq(1), &batch, Durability::Strict).unwrap();
        assert_eq!(store.number("a"), Ok(Some(7)));
    }
}
