//! The columns of each table, the checksum of a row, and the decoding of rows.
//!
//! A statement selects all columns of a table in this order, followed by `checksum`.

use crate::metadata::checksum::{RowChecksum, mismatch};
use crate::metadata::codec::{attr, stripe};
use crate::metadata::rows::object_of_key;
use crate::metadata::sqlite::schema::{kind_of, stored};
use crate::metadata::{Dentry, Inode, LostRow, Record, SessionRow, Stripe, corrupt_row};
use crate::row_counts::METADATA_READ;
use dfs_core::extent::ObjectName;
use dfs_core::name::Name;
use dfs_core::refcount::RefCount;
use dfs_core::{Fence, Ino, Result, SessionId, hex};
use prost::Message;
use tokio_postgres::Row;

/// The type of a column.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Int,
    Bool,
    Bytes,
    Text,
}

/// The value of a column.
#[derive(Debug, Hash)]
pub(super) enum Value {
    Int(i64),
    Bool(bool),
    Bytes(Vec<u8>),
    Text(String),
}

impl Value {
    pub(super) fn unsigned(number: u64) -> Value {
        Value::Int(stored(number))
    }
}

/// A table with checksums.
#[derive(Debug)]
pub(super) struct Table {
    pub name: &'static str,
    /// The number of leading columns that form the primary key.
    pub key: usize,
    pub columns: &'static [(&'static str, Kind)],
}

use Kind::{Bool, Bytes, Int, Text};

const fn table(name: &'static str, key: usize, columns: &'static [(&'static str, Kind)]) -> Table {
    Table { name, key, columns }
}

pub(super) const INODE: Table =
    table("inode", 1, &[("ino", Int), ("nlink", Int), ("unit", Int), ("attr", Bytes)]);
pub(super) const DENTRY: Table = table(
    "dentry",
    2,
    &[("dir", Int), ("cookie", Int), ("name", Bytes), ("ino", Int), ("kind", Int)],
);
pub(super) const XATTR: Table =
    table("xattr", 2, &[("ino", Int), ("name", Bytes), ("value", Bytes)]);
pub(super) const STRIPE: Table =
    table("stripe", 2, &[("ino", Int), ("idx", Int), ("objects", Int), ("extents", Bytes)]);
pub(super) const OBJECT: Table =
    table("object", 1, &[("name", Bytes), ("refs", Int), ("released_s", Int)]);
pub(super) const RECORD: Table =
    table("record", 1, &[("key", Bytes), ("objects", Int), ("value", Bytes)]);
pub(super) const NUMBER: Table = table("number", 1, &[("name", Text), ("value", Int)]);
pub(super) const SESSION: Table = table(
    "session",
    1,
    &[
        ("sid", Int),
        ("epoch", Int),
        ("uuid", Bytes),
        ("verifier", Bytes),
        ("description", Text),
        ("floor", Int),
        ("absent", Bool),
    ],
);
pub(super) const LOST: Table =
    table("lost", 4, &[("sid", Int), ("ino", Int), ("locks", Bool), ("fence", Int)]);
pub(super) const ANSWER: Table =
    table("answer", 2, &[("sid", Int), ("op", Int), ("answer", Bytes)]);

/// Every table but `config` and `leader`.
pub(super) const ALL: [&Table; 10] =
    [&INODE, &DENTRY, &XATTR, &STRIPE, &OBJECT, &NUMBER, &SESSION, &LOST, &ANSWER, &RECORD];

impl Table {
    /// The names of the first `count` columns, separated by commas.
    pub(super) fn names(&self, count: usize) -> String {
        self.columns[..count].iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
    }

    /// A query for whole rows; `rest` follows the name of the table.
    pub(super) fn select(&self, rest: &str) -> String {
        format!("SELECT {}, checksum FROM {} {rest}", self.names(self.columns.len()), self.name)
    }

    /// The columns of a selected row.
    pub(super) fn values(&self, row: &Row) -> Vec<Value> {
        let value = |(index, (_, kind)): (usize, &(&str, Kind))| match kind {
            Int => Value::Int(row.get(index)),
            Bool => Value::Bool(row.get(index)),
            Bytes => Value::Bytes(row.get(index)),
            Text => Value::Text(row.get(index)),
        };
        self.columns.iter().enumerate().map(value).collect()
    }

    pub(super) fn checksum(&self, values: &[Value]) -> i32 {
        let add = |checksum: RowChecksum, value: &Value| match value {
            Value::Int(number) => checksum.int(*number),
            Value::Bool(flag) => checksum.int((*flag).into()),
            Value::Bytes(bytes) => checksum.bytes(bytes),
            Value::Text(text) => checksum.bytes(text.as_bytes()),
        };
        values.iter().fold(RowChecksum::new(self.name), add).finish()
    }

    /// Fails with `Io` unless a selected row has the checksum of its columns.
    pub(super) fn verify(&self, row: &Row) -> Result<()> {
        METADATA_READ.add(1);
        let values = self.values(row);
        if row.get::<_, Option<i32>>(self.columns.len()) == Some(self.checksum(&values)) {
            return Ok(());
        }
        let shown = |((name, _), value): (&(&str, Kind), &Value)| match value {
            Value::Int(number) => format!("{name} {number}"),
            Value::Bool(flag) => format!("{name} {flag}"),
            Value::Bytes(bytes) => format!("{name} \\x{}", hex::encode(bytes)),
            Value::Text(text) => format!("{name} '{text}'"),
        };
        let key: Vec<_> = self.columns.iter().zip(&values).take(self.key).map(shown).collect();
        Err(mismatch(format_args!("the {} row with {}", self.name, key.join(", "))))
    }
}

fn unsigned(row: &Row, column: usize) -> u64 {
    row.get::<_, i64>(column).cast_unsigned()
}

pub(super) fn inode_of(row: &Row) -> Result<(Ino, Inode)> {
    let ino = Ino(unsigned(row, 0));
    let attr = attr::StoredAttr::decode(row.get::<_, &[u8]>(3)).ok().and_then(attr::load);
    let attr = attr.ok_or_else(|| corrupt_row(format_args!("inode {ino}")))?;
    Ok((ino, Inode { attr, unit: unsigned(row, 2) }))
}

pub(super) fn dentry_of(row: &Row) -> Result<Dentry> {
    let (dir, cookie) = (Ino(unsigned(row, 0)), unsigned(row, 1));
    let bad = || corrupt_row(format_args!("entry {cookie} of directory {dir}"));
    let name = Name::new(row.get::<_, &[u8]>(2)).map_err(|_| bad())?;
    let kind = kind_of(row.get(4)).ok_or_else(bad)?;
    Ok(Dentry { dir, cookie, name, ino: Ino(unsigned(row, 3)), kind })
}

/// The inode, the name and the value.
pub(super) fn xattr_of(row: &Row) -> (Ino, Vec<u8>, Vec<u8>) {
    (Ino(unsigned(row, 0)), row.get(1), row.get(2))
}

pub(super) fn stripe_of(row: &Row) -> Result<(Ino, u64, Stripe)> {
    let (ino, index) = (Ino(unsigned(row, 0)), unsigned(row, 1));
    Ok((ino, index, stripe::decode(ino, index, row.get(3))?))
}

pub(super) fn count_of(row: &Row) -> Result<(ObjectName, RefCount)> {
    Ok((object_of_key(row.get(0))?, RefCount { refs: row.get(1), released_s: row.get(2) }))
}

pub(super) fn record_of(row: &Row) -> Record {
    (row.get(0), row.get(2))
}

pub(super) fn number_of(row: &Row) -> (String, u64) {
    (row.get(0), unsigned(row, 1))
}

pub(super) fn session_of(row: &Row) -> Result<SessionRow> {
    let sid = SessionId(unsigned(row, 0));
    let bytes = |column| {
        row.get::<_, &[u8]>(column)
            .try_into()
            .map_err(|_| corrupt_row(format_args!("session {sid}")))
    };
    Ok(SessionRow {
        sid,
        epoch: unsigned(row, 1),
        uuid: bytes(2)?,
        verifier: bytes(3)?,
        description: row.get(4),
        floor: unsigned(row, 5),
        absent: row.get(6),
    })
}

pub(super) fn lost_of(row: &Row) -> LostRow {
    LostRow {
        sid: SessionId(unsigned(row, 0)),
        ino: Ino(unsigned(row, 1)),
        fence: (!row.get::<_, bool>(2)).then(|| Fence(unsigned(row, 3))),
    }
}
