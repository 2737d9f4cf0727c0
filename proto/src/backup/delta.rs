//! Transfers a SQLite database as its differences from an older one (docs/internals/formats.md).
//!
//! A database is read as a schema and chunks of sorted rows. The contents of a row decide whether a
//! chunk ends after it, so a change affects only the chunks next to it. Nothing here knows a table,
//! and neither input database is ever written.

use aws_lc_rs::digest::{Context, SHA256, digest};
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, OpenFlags};
use std::collections::HashMap;
use std::io::{self, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The length of the digest of a chunk: the first half of its SHA-256.
pub const DIGEST_BYTES: usize = 16;
/// Most bytes of digests for one transfer. Chunks beyond them are always sent.
pub const DIGESTS_BYTES_MAX: usize = 128 << 20;
/// The mean length of a chunk of short rows.
const CHUNK_BYTES: usize = 8 << 10;
/// A chunk ends at the latest with the row that exceeds this length.
const CHUNK_BYTES_MAX: usize = 16 * CHUNK_BYTES;
/// The settings in the database header, in the order in which they can be set.
const PRAGMAS: [&str; 4] = ["page_size", "auto_vacuum", "application_id", "user_version"];

/// The tags of the records of a delta.
const ROWS: u8 = 1;
const KEEP: u8 = 2;
const END: u8 = 3;

/// The tags of values, which are SQLite's type codes.
const INTEGER: u8 = 1;
const REAL: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;
const NULL: u8 = 5;

/// An error of SQLite or of the delta's stream, or a mismatch.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
type Result<T> = std::result::Result<T, Error>;

/// A database that is complete without a log and does not change while it is open.
pub struct Database {
    connection: Connection,
    /// The statements that create the header and the empty tables.
    tables_sql: String,
    /// The statements that create everything else.
    indexes_sql: String,
    /// The quoted names of each table and its columns.
    tables: Vec<(String, Vec<String>)>,
}

impl Database {
    /// Opens a database read-only and reads its schema.
    pub fn open(path: &Path) -> Result<Database> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        let connection = Connection::open_with_flags(immutable_uri(path), flags)?;
        let (mut tables_sql, mut indexes_sql) = (String::new(), String::new());
        for pragma in PRAGMAS {
            let value: i64 = connection.pragma_query_value(None, pragma, |row| row.get(0))?;
            tables_sql += &format!("PRAGMA {pragma} = {value};\n");
        }
        let schema = "SELECT type = 'table', name, sql || ';' FROM sqlite_schema \
                      WHERE name NOT GLOB 'sqlite_*' ORDER BY name";
        let schema: Vec<(bool, String, String)> = connection
            .prepare(schema)?
            .query_map((), |row| row.try_into())?
            .collect::<rusqlite::Result<_>>()?;
        let mut tables = Vec::new();
        for (is_table, name, sql) in schema {
            if is_table {
                let name = quote(&name);
                let select = connection.prepare(&format!("SELECT * FROM {name}"))?;
                let columns = select.column_names().map(quote).collect();
                tables.push((name, columns));
                tables_sql += &sql;
            } else {
                indexes_sql += &sql;
            }
        }
        Ok(Database { connection, tables_sql, indexes_sql, tables })
    }

    /// The digests of the schema and of each chunk, at most [`DIGESTS_BYTES_MAX`] bytes.
    pub fn digests(&self) -> Result<Vec<u8>> {
        let mut digests = self.schema_digest().to_vec();
        self.each_chunk(|chunk| {
            if digests.len() < DIGESTS_BYTES_MAX {
                digests.extend(digest_of(chunk));
            }
            Ok(())
        })?;
        Ok(digests)
    }

    /// Writes the delta that turns the database with these [`digests`](Database::digests) into this
    /// one. Fails without writing if the schemas differ.
    pub fn write_delta(&self, digests: &[u8], out: &mut dyn Write) -> Result<()> {
        let digests = digests.strip_prefix(&self.schema_digest()).ok_or("the schemas differ")?;
        let known: HashMap<&[u8], u64> = digests.chunks(DIGEST_BYTES).zip(0..).collect();
        let (mut total, mut run) = (self.start_total(), 0..0);
        self.each_chunk(|chunk| {
            let digest = digest_of(chunk);
            total.update(&digest);
            match known.get(&digest[..]) {
                Some(&number) if number == run.end => run.end += 1,
                Some(&number) if number > run.end => {
                    write_run(&mut run, out)?;
                    run = number..number + 1;
                }
                _ => {
                    write_run(&mut run, out)?;
                    out.write_all(&[ROWS])?;
                    out.write_all(&(chunk.len() as u64).to_le_bytes())?;
                    out.write_all(chunk)?;
                }
            }
            Ok(())
        })?;
        write_run(&mut run, out)?;
        out.write_all(&[END])?;
        Ok(out.write_all(total.finish().as_ref())?)
    }

    /// Fills the empty file `to` from this database and a delta, and verifies that it has exactly
    /// the schema and the rows of the sender's database. The file is not synced.
    pub fn apply_delta(&self, delta: &mut dyn Read, to: &Path) -> Result<()> {
        let new = open_unsynced(to)?;
        new.execute_batch(&format!("{}BEGIN", self.tables_sql))?;
        let (mut number, mut run) = (0, self.apply_rows(delta, &new)?);
        self.each_chunk(|chunk| {
            if let Some(kept) = run.as_ref().filter(|run| run.contains(&number)) {
                self.insert(chunk, &new)?;
                if kept.end == number + 1 {
                    run = self.apply_rows(delta, &new)?;
                }
            }
            number += 1;
            Ok(())
        })?;
        if run.is_some() {
            return Err("the delta refers to a chunk that does not exist".into());
        }
        new.execute_batch(&self.indexes_sql)?;
        commit(new)?;
        Database::open(to)?.verify(delta)
    }

    /// Like [`apply_delta`](Database::apply_delta), but `copy` is a copy of this database's file.
    /// Only pages with changed rows are written, so a reflinked copy keeps sharing the others.
    /// Also fails if the result is corrupt or has many free pages; a new file has neither defect.
    pub fn patch_copy(&self, delta: &mut (impl Read + Seek), copy: &Path) -> Result<()> {
        let new = open_unsynced(copy)?;
        // Purged data must not remain in free pages.
        new.execute_batch("PRAGMA secure_delete = ON; BEGIN")?;
        // All deletions come first, because a new row may have the key of an old one.
        let (mut number, mut run) = (0, next_run(delta, |_| Ok(()))?);
        self.each_chunk(|chunk| {
            match run.as_ref().filter(|run| run.contains(&number)) {
                Some(kept) if kept.end == number + 1 => run = next_run(delta, |_| Ok(()))?,
                Some(_) => {}
                None => self.delete(chunk, &new)?,
            }
            number += 1;
            Ok(())
        })?;
        delta.rewind()?;
        while self.apply_rows(delta, &new)?.is_some() {}
        let pages = |name| new.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
        if pages("freelist_count")? > pages("page_count")? / 4 {
            return Err("the database has shrunk".into());
        }
        // The digests do not cover the indexes, which the copy has inherited.
        let report: String = new.pragma_query_value(None, "integrity_check", |row| row.get(0))?;
        if report != "ok" {
            return Err(report.into());
        }
        commit(new)?;
        Database::open(copy)?.verify(delta)
    }

    /// Compares the database with the digest at the end of a delta.
    fn verify(&self, delta: &mut dyn Read) -> Result<()> {
        let mut total = self.start_total();
        self.each_chunk(|chunk| {
            total.update(&digest_of(chunk));
            Ok(())
        })?;
        if total.finish().as_ref() != read_array::<32>(delta)? {
            return Err("the result does not match its digest".into());
        }
        Ok(())
    }

    /// Inserts the delta's rows up to its next run of old chunks, and returns that run.
    fn apply_rows(&self, delta: &mut dyn Read, new: &Connection) -> Result<Option<Range<u64>>> {
        next_run(delta, |chunk| self.insert(chunk, new))
    }

    fn insert(&self, chunk: &[u8], new: &Connection) -> Result<()> {
        self.execute_per_row(chunk, new, |name, columns| {
            format!("INSERT INTO {name} VALUES ({})", vec!["?"; columns.len()].join(", "))
        })
    }

    fn delete(&self, chunk: &[u8], new: &Connection) -> Result<()> {
        self.execute_per_row(chunk, new, |name, columns| {
            format!("DELETE FROM {name} WHERE {} IS ?", columns.join(" IS ? AND "))
        })
    }

    /// `sql` builds a statement with one parameter per column, from the names in a table.
    fn execute_per_row(
        &self,
        mut chunk: &[u8],
        new: &Connection,
        sql: impl FnOnce(&str, &[String]) -> String,
    ) -> Result<()> {
        let table = usize::try_from(read_number(&mut chunk)?)?;
        let (name, columns) = self.tables.get(table).ok_or("the delta has an unknown table")?;
        let mut statement = new.prepare_cached(&sql(name, columns))?;
        while !chunk.is_empty() {
            for column in 1..=columns.len() {
                statement.raw_bind_parameter(column, ToSqlOutput::Borrowed(decode(&mut chunk)?))?;
            }
            statement.raw_execute()?;
        }
        Ok(())
    }

    /// Calls `each` for all chunks. A chunk is the number of its table and the values of its rows.
    pub fn each_chunk(&self, mut each: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        for ((name, columns), table) in self.tables.iter().zip(0_u64..) {
            // The key columns come first, so SQLite reads this order from an index.
            let order: Vec<_> = (1..=columns.len()).map(|column| column.to_string()).collect();
            let select = format!("SELECT * FROM {name} ORDER BY {}", order.join(", "));
            let mut select = self.connection.prepare(&select)?;
            let (mut rows, mut chunk) = (select.query(())?, table.to_le_bytes().to_vec());
            let header = chunk.len();
            while let Some(row) = rows.next()? {
                let start = chunk.len();
                for column in 0..columns.len() {
                    encode(row.get_ref(column)?, &mut chunk);
                }
                let row = &chunk[start..];
                let is_boundary = crc32c::crc32c(row) as usize % CHUNK_BYTES < row.len();
                if is_boundary || chunk.len() > CHUNK_BYTES_MAX {
                    each(&chunk)?;
                    chunk.truncate(header);
                }
            }
            if chunk.len() > header {
                each(&chunk)?;
            }
        }
        Ok(())
    }

    /// A database file with the same schema and no rows, for [`Import`]. It is built at `scratch`.
    pub fn without_rows(&self, scratch: &Path) -> Result<Vec<u8>> {
        let build = || -> Result<Vec<u8>> {
            let new = open_unsynced(scratch)?;
            new.execute_batch(&format!("{}{}", self.tables_sql, self.indexes_sql))?;
            new.close().map_err(|(_, error)| error)?;
            Ok(std::fs::read(scratch)?)
        };
        let built = build();
        let removed = std::fs::remove_file(scratch);
        built.and_then(|bytes| Ok(removed.map(|()| bytes)?))
    }

    fn schema_digest(&self) -> [u8; DIGEST_BYTES] {
        digest_of(format!("{}{}", self.tables_sql, self.indexes_sql).as_bytes())
    }

    /// Starts the digest of the whole database, which covers the digests of its parts.
    fn start_total(&self) -> Context {
        let mut total = Context::new(&SHA256);
        total.update(&self.schema_digest());
        total
    }
}

/// Builds a database from the chunks of [`Database::each_chunk`].
pub struct Import {
    schema: Database,
    connection: Connection,
}

impl Import {
    /// Creates the file `to` from the result of [`Database::without_rows`].
    pub fn begin(schema: &[u8], to: &Path) -> Result<Import> {
        std::fs::write(to, schema)?;
        let (schema, connection) = (Database::open(to)?, open_unsynced(to)?);
        connection.execute_batch("BEGIN")?;
        Ok(Import { schema, connection })
    }

    /// Adds the rows of a chunk.
    pub fn insert(&self, chunk: &[u8]) -> Result<()> {
        self.schema.insert(chunk, &self.connection)
    }

    /// Completes the file, without syncing it.
    pub fn finish(self) -> Result<()> {
        drop(self.schema);
        commit(self.connection)
    }
}

/// Passes the delta's chunks to `each` up to its next run of old chunks, which it returns; `None`
/// at the end of the delta.
fn next_run(
    delta: &mut dyn Read,
    mut each: impl FnMut(&[u8]) -> Result<()>,
) -> Result<Option<Range<u64>>> {
    loop {
        match read_array(delta)? {
            [ROWS] => {
                let (len, mut chunk) = (read_number(delta)?, Vec::new());
                delta.take(len).read_to_end(&mut chunk)?;
                each(&chunk)?;
            }
            [KEEP] => return Ok(Some(read_number(delta)?..read_number(delta)?)),
            [END] => return Ok(None),
            _ => return Err("the delta has an unknown record".into()),
        }
    }
}

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn open_unsynced(path: &Path) -> Result<Connection> {
    // SQLite would take a relative path that starts with `file:` for a URI.
    let connection = Connection::open(std::path::absolute(path)?)?;
    connection.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
    Ok(connection)
}

/// Stores use WAL mode. Closing the connection removes the WAL file.
fn commit(connection: Connection) -> Result<()> {
    connection.execute_batch("COMMIT; PRAGMA journal_mode = WAL")?;
    Ok(connection.close().map_err(|(_, error)| error)?)
}

/// The URI that opens a database without locks and without creating files next to it.
pub fn immutable_uri(path: &Path) -> String {
    let escaped: String =
        path.as_os_str().as_bytes().iter().map(|byte| format!("%{byte:02x}")).collect();
    format!("file:{escaped}?immutable=1")
}

fn digest_of(bytes: &[u8]) -> [u8; DIGEST_BYTES] {
    *digest(&SHA256, bytes).as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

/// Writes a run of old chunks unless it is empty, and empties it.
fn write_run(run: &mut Range<u64>, out: &mut dyn Write) -> io::Result<()> {
    if !run.is_empty() {
        out.write_all(&[&[KEEP][..], &run.start.to_le_bytes(), &run.end.to_le_bytes()].concat())?;
    }
    run.start = run.end;
    Ok(())
}

fn encode(value: ValueRef<'_>, out: &mut Vec<u8>) {
    let (tag, number, bytes): (u8, u64, &[u8]) = match value {
        ValueRef::Integer(number) => (INTEGER, number.cast_unsigned(), &[]),
        ValueRef::Real(number) => (REAL, number.to_bits(), &[]),
        ValueRef::Text(bytes) => (TEXT, bytes.len() as u64, bytes),
        ValueRef::Blob(bytes) => (BLOB, bytes.len() as u64, bytes),
        ValueRef::Null => (NULL, 0, &[]),
    };
    out.push(tag);
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(bytes);
}

fn decode<'a>(chunk: &mut &'a [u8]) -> Result<ValueRef<'a>> {
    let ([tag], number) = (read_array(chunk)?, read_number(chunk)?);
    Ok(match tag {
        INTEGER => ValueRef::Integer(number.cast_signed()),
        REAL => ValueRef::Real(f64::from_bits(number)),
        TEXT | BLOB => {
            let bytes = chunk.split_off(..usize::try_from(number)?).ok_or("a value is cut off")?;
            if tag == TEXT { ValueRef::Text(bytes) } else { ValueRef::Blob(bytes) }
        }
        NULL => ValueRef::Null,
        _ => return Err("the delta has an unknown type".into()),
    })
}

fn read_number(from: &mut dyn Read) -> io::Result<u64> {
    read_array(from).map(u64::from_le_bytes)
}

fn read_array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}
