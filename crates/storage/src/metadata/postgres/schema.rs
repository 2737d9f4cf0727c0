//! Creates, inspects and extends the tables.
//!
//! Earlier releases must be able to lead on the same database, so [`ADDITIONS`] has only new tables
//! and nullable columns. The format number rises only when history is enabled.

use super::connection::{Connection, Failure, Query};
use super::position::{self, Position};
use super::session::OWN_SCHEMA_PREFIX;
use super::table;
use crate::metadata::corrupt_row;
use dfs_core::{Code, FsError, hex};

/// The format of the tables, as `config` has it.
const FORMAT: &str = "1";
/// The format once history is enabled. Earlier releases would delete the objects that it retains.
pub(super) const FORMAT_WITH_HISTORY: &str = "2";

const TABLES: &str = "
CREATE TABLE config (name TEXT PRIMARY KEY, value BYTEA NOT NULL);
CREATE TABLE leader (
  id INT PRIMARY KEY CHECK (id = 0),
  epoch BIGINT NOT NULL, seq BIGINT NOT NULL, inodes BIGINT NOT NULL
);
INSERT INTO leader VALUES (0, 0, 0, 0);
CREATE TABLE number (name TEXT PRIMARY KEY, value BIGINT NOT NULL);
CREATE TABLE inode (
  ino BIGINT PRIMARY KEY, nlink BIGINT NOT NULL, unit BIGINT NOT NULL, attr BYTEA NOT NULL
);
CREATE INDEX orphan ON inode (ino) WHERE nlink = 0;
CREATE TABLE dentry (
  dir BIGINT, cookie BIGINT, name BYTEA NOT NULL, ino BIGINT NOT NULL, kind BIGINT NOT NULL,
  PRIMARY KEY (dir, cookie)
);
CREATE TABLE xattr (ino BIGINT, name BYTEA, value BYTEA NOT NULL, PRIMARY KEY (ino, name));
CREATE TABLE stripe (
  ino BIGINT, idx BIGINT, objects BIGINT NOT NULL, extents BYTEA NOT NULL, PRIMARY KEY (ino, idx)
);
CREATE TABLE session (
  sid BIGINT PRIMARY KEY, epoch BIGINT NOT NULL, uuid BYTEA NOT NULL, verifier BYTEA NOT NULL,
  description TEXT NOT NULL, floor BIGINT NOT NULL, absent BOOLEAN NOT NULL
);
CREATE TABLE lost (
  sid BIGINT, ino BIGINT, locks BOOLEAN, fence BIGINT, PRIMARY KEY (sid, ino, locks, fence)
);
CREATE TABLE answer (sid BIGINT, op BIGINT, answer BYTEA NOT NULL, PRIMARY KEY (sid, op));
";
/// The names of [`TABLES`].
const REQUIRED: [&str; 10] = [
    "config", "leader", "number", "inode", "dentry", "xattr", "stripe", "session", "lost", "answer",
];

/// The other names that the tables and their indexes take in a schema.
const OTHER_NAMES: [&str; 5] = ["object", "record", "orphan", "garbage", "named"];
/// Whether any table is one of dfs. Their names alone are common in other programs too.
const HAS_OWN_TABLE: &str = "
SELECT EXISTS (SELECT FROM pg_attribute JOIN (VALUES
  ('answer', 'op'), ('dentry', 'cookie'), ('inode', 'unit'), ('leader', 'inodes')
) AS own (relation, attribute) ON attrelid = to_regclass(relation) AND attname = attribute)";

/// Each table of [`table::ALL`] also gets the column `checksum`.
const ADDITIONS: &str = "
ALTER TABLE leader ADD COLUMN IF NOT EXISTS checksum_epoch BIGINT;
CREATE TABLE IF NOT EXISTS object (
  name BYTEA PRIMARY KEY, refs BIGINT NOT NULL, released_s BIGINT NOT NULL
);
CREATE INDEX IF NOT EXISTS garbage ON object (name) WHERE refs = 0;
CREATE TABLE IF NOT EXISTS record (
  key BYTEA PRIMARY KEY, objects BIGINT NOT NULL, value BYTEA NOT NULL
);
";

/// Finds the names of an inode. Earlier releases created it when they first needed it.
pub(super) const NAME_INDEX: &str = "CREATE INDEX IF NOT EXISTS named ON dentry (ino)";
pub(super) const HAS_NAME_INDEX: &str = "
SELECT EXISTS (SELECT FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
               WHERE indrelid = 'dentry'::regclass AND relname = 'named')";

/// For each name: whether the table exists with its primary key. A dump creates the keys after it
/// has loaded all rows.
const INSPECT: &str = "
SELECT name, EXISTS (SELECT FROM pg_index WHERE indrelid = to_regclass(name) AND indisprimary)
FROM unnest($1) AS required (name)";
const HAS_ADDITIONS: &str = "
SELECT to_regclass('object') IS NOT NULL AND to_regclass('record') IS NOT NULL AND EXISTS (
  SELECT FROM pg_attribute WHERE attrelid = 'leader'::regclass AND attname = 'checksum_epoch')";
const CONFIG: &str = "SELECT value FROM config WHERE name = $1";
/// Serializes changes of the schema. The key is "dfs1" in ASCII.
pub(super) const LOCK: &str = "SELECT pg_advisory_xact_lock(1684435761);";

/// What a database holds.
#[derive(Clone, Debug)]
pub(super) enum Contents {
    /// None of the tables.
    Empty,
    /// Only some tables or keys, such as while a dump is being loaded. Names what is missing.
    Incomplete(String),
    /// A file system.
    Ready { position: Position, cookie_key: [u8; 16] },
}

fn additions() -> String {
    let column = |table: &table::Table| {
        format!("ALTER TABLE {} ADD COLUMN IF NOT EXISTS checksum INT;", table.name)
    };
    ADDITIONS.to_owned() + &table::ALL.map(column).concat()
}

/// An expression for whether the current schema has a name that the tables need.
pub(super) fn is_name_taken() -> String {
    let names = Vec::from_iter(REQUIRED.into_iter().chain(OTHER_NAMES)).join("', '");
    format!(
        "EXISTS (SELECT FROM pg_namespace JOIN (
           SELECT relname, relnamespace FROM pg_class
           UNION ALL SELECT typname, typnamespace FROM pg_type
         ) AS taken (name, space) ON space = pg_namespace.oid
         WHERE nspname = current_schema() AND name IN ('{names}'))"
    )
}

/// The statements that create all tables for the file system with this key.
pub(super) fn creation(cookie_key: &[u8; 16]) -> String {
    format!(
        "DO $$ BEGIN IF {} THEN
           EXECUTE 'CREATE SCHEMA ' || quote_ident('{OWN_SCHEMA_PREFIX}' || current_schema());
         END IF; END $$;
         {TABLES} {NAME_INDEX}; {} UPDATE leader SET checksum_epoch = 0;
         INSERT INTO config VALUES ('format', '{FORMAT}'), ('cookie_key', decode('{}', 'hex'));",
        is_name_taken(),
        additions(),
        hex::encode(cookie_key)
    )
}

/// Finds out what the database holds, and extends the tables of an earlier release.
pub(super) async fn inspect(connection: &Connection) -> Result<Contents, Failure> {
    if !connection.query_once(&Query::new(HAS_OWN_TABLE)).await?.iter().any(|row| row.get(0)) {
        return Ok(Contents::Empty);
    }
    let names = Vec::from(REQUIRED.map(String::from));
    let tables = connection.query_once(&Query::new(INSPECT).with(names)).await?;
    if let Some(table) = tables.iter().find(|table| !table.get::<_, bool>(1)) {
        let name: &str = table.get(0);
        return Ok(Contents::Incomplete(format!("the table {name} or its primary key")));
    }
    let config = async |name: &str| {
        let rows = connection.query_once(&Query::new(CONFIG).with(name.to_owned())).await?;
        Ok::<_, Failure>(rows.first().and_then(|row| row.try_get::<_, Vec<u8>>(0).ok()))
    };
    let (Some(format), Some(key)) = (config("format").await?, config("cookie_key").await?) else {
        return Ok(Contents::Incomplete("the content of the table config".into()));
    };
    if format == FORMAT_WITH_HISTORY.as_bytes() {
        // Creating it again would silently lose all history.
        let record =
            connection.query_once(&Query::new(INSPECT).with(vec!["record".to_owned()])).await?;
        if !record.iter().all(|table| table.get(1)) {
            return Ok(Contents::Incomplete("the table record or its primary key".into()));
        }
    } else if format != FORMAT.as_bytes() {
        let format = String::from_utf8_lossy(&format);
        let text =
            format!("the tables have format {format}, which is unknown: use a newer dfs-server");
        return Err(FsError::new(Code::NotSupported, text).into());
    }
    let cookie_key = key.try_into().map_err(|_| corrupt_row("the table config"))?;
    if !connection.query_once(&Query::new(HAS_ADDITIONS)).await?.iter().any(|row| row.get(0)) {
        // While this waits for a lock, the statements of a running leader wait behind it.
        connection
            .execute(&format!("{LOCK} SET LOCAL lock_timeout = 1000; {}", additions()))
            .await?;
    }
    let leader = Query::new(format!("SELECT {} FROM leader", position::COLUMNS));
    Ok(match connection.query_once(&leader).await?.first() {
        Some(row) => Contents::Ready { position: Position::of(row)?, cookie_key },
        None => Contents::Incomplete("the content of the table leader".into()),
    })
}
