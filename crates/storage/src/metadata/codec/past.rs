//! The encoding of past rows (`docs/internals/formats.md`). Their keys sort by inode, table, row
//! and point, so one range read finds the value of a row at a point.

use super::attr::{self, KINDS, StoredAttr};
use super::stripe;
use crate::metadata::corrupt_row;
use crate::metadata::rows::{Dentry, Inode, Stripe};
use dfs_core::extent::ObjectName;
use dfs_core::name::Name;
use dfs_core::{Ino, Result};
use prost::Message;

/// The first byte of the key of a past row.
const PAST: u8 = b'h';
/// The first byte of a key in the index from points to their past rows.
const INDEX: u8 = b'i';
/// The offset of the table's number in the key of a past row.
const TABLE_AT: usize = 9;
const INODE: u8 = 0;
const NAME: u8 = 1;
const XATTR: u8 = 2;
const STRIPE: u8 = 3;

/// The keys of all past rows.
pub(crate) const PAST_KEYS: std::ops::Range<&[u8]> = &[PAST]..&[PAST + 1];

/// Whether a key is that of a past row.
pub fn is_past(key: &[u8]) -> bool {
    key.starts_with(PAST_KEYS.start)
}

/// The point of the rows that an inode had when it was freed. It follows all other points.
pub const FINAL: u64 = u64::MAX;

/// Identifies a row of the tree.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RowKey {
    /// An inode.
    Inode(Ino),
    /// The entry of a directory with this cookie.
    Name(Ino, u64),
    /// An extended attribute.
    Xattr(Ino, Vec<u8>),
    /// The stripe with this index.
    Stripe(Ino, u64),
}

/// The value of a row of the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // As in `RowKey`.
pub enum Value {
    Inode(Inode),
    Name(Dentry),
    Xattr(Vec<u8>),
    Stripe(Stripe),
}

/// The value that a row had at a point, and at earlier points back to its previous past row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastRow {
    /// The row.
    pub key: RowKey,
    /// The point.
    pub point: u64,
    /// `None` if the row did not exist.
    pub value: Option<Value>,
    /// An estimate of the space that it retains.
    pub bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredPast {
    #[prost(uint64, tag = "1")]
    bytes: u64,
    #[prost(message, optional, tag = "2")]
    attr: Option<StoredAttr>,
    /// The stripe unit of an inode, or the inode of an entry.
    #[prost(uint64, tag = "3")]
    number: u64,
    #[prost(uint32, tag = "4")]
    kind: u32,
    /// The name of an entry, the value of an attribute, or the extents of a stripe.
    #[prost(bytes = "vec", optional, tag = "5")]
    data: Option<Vec<u8>>,
}

impl RowKey {
    /// The inode that the row belongs to; for an entry, its directory.
    pub fn ino(&self) -> Ino {
        let (RowKey::Inode(ino)
        | RowKey::Name(ino, _)
        | RowKey::Xattr(ino, _)
        | RowKey::Stripe(ino, _)) = self;
        *ino
    }

    /// The start of the keys of all past rows of an inode.
    pub fn prefix_of(ino: Ino) -> Vec<u8> {
        [&[PAST][..], &ino.0.to_be_bytes()].concat()
    }

    /// The start of the keys of this row's past rows.
    pub fn prefix(&self) -> Vec<u8> {
        let mut key = RowKey::prefix_of(self.ino());
        match self {
            RowKey::Inode(_) => key.push(INODE),
            RowKey::Name(_, cookie) => key.extend([NAME].iter().chain(&cookie.to_be_bytes())),
            // No name contains a zero byte.
            RowKey::Xattr(_, name) => key.extend([XATTR].iter().chain(name).chain(&[0])),
            RowKey::Stripe(_, index) => key.extend([STRIPE].iter().chain(&index.to_be_bytes())),
        }
        key
    }

    /// The key of this row's past row at a point.
    pub fn at(&self, point: u64) -> Vec<u8> {
        let mut key = self.prefix();
        key.extend(point.to_be_bytes());
        key
    }

    /// The start of the index keys of a point.
    pub fn index_prefix(point: u64) -> Vec<u8> {
        [&[INDEX][..], &point.to_be_bytes()].concat()
    }

    /// The index key of this row's past row at a point.
    pub fn index_key(&self, point: u64) -> Vec<u8> {
        [&RowKey::index_prefix(point), &self.prefix()[1..]].concat()
    }

    /// The row of an index key. Fails with `Io`.
    pub fn of_index_key(key: &[u8]) -> Result<RowKey> {
        let row = key.get(RowKey::index_prefix(0).len()..).and_then(RowKey::parse);
        row.ok_or_else(|| corrupt_row("the index of past rows"))
    }

    fn parse(bytes: &[u8]) -> Option<RowKey> {
        let (ino, rest) = bytes.split_first_chunk()?;
        let (ino, (table, rest)) = (Ino(u64::from_be_bytes(*ino)), rest.split_first()?);
        let number = || rest.try_into().ok().map(u64::from_be_bytes);
        Some(match *table {
            INODE => RowKey::Inode(ino),
            NAME => RowKey::Name(ino, number()?),
            XATTR => RowKey::Xattr(ino, rest.strip_suffix(&[0])?.to_vec()),
            STRIPE => RowKey::Stripe(ino, number()?),
            _ => return None,
        })
    }
}

impl PastRow {
    /// The value of its record.
    pub fn encode(&self) -> Vec<u8> {
        let mut stored = StoredPast { bytes: self.bytes, ..StoredPast::default() };
        match &self.value {
            None => {}
            Some(Value::Inode(row)) => {
                (stored.attr, stored.number) = (Some(attr::store(&row.attr)), row.unit);
            }
            Some(Value::Name(entry)) => {
                (stored.number, stored.kind) = (entry.ino.0, attr::store_kind(entry.kind));
                stored.data = Some(entry.name.as_bytes().to_vec());
            }
            Some(Value::Xattr(value)) => stored.data = Some(value.clone()),
            Some(Value::Stripe(extents)) => stored.data = Some(stripe::encode(extents)),
        }
        stored.encode_to_vec()
    }

    /// Decodes a record. Fails with `Io`.
    pub fn decode(key: &[u8], value: &[u8]) -> Result<PastRow> {
        let bad = || corrupt_row("a past row");
        let (row, point) = key.split_last_chunk().ok_or_else(bad)?;
        let key = row.get(1..).and_then(RowKey::parse).ok_or_else(bad)?;
        let stored = StoredPast::decode(value).map_err(|_| bad())?;
        let value = match (&key, stored.attr, stored.data) {
            (RowKey::Inode(_), Some(attr), _) => {
                let attr = attr::load(attr).ok_or_else(bad)?;
                Some(Value::Inode(Inode { attr, unit: stored.number }))
            }
            (&RowKey::Name(dir, cookie), _, Some(name)) => {
                let (name, ino) = (Name::new(&name).map_err(|_| bad())?, Ino(stored.number));
                let kind = *KINDS.get(stored.kind as usize).ok_or_else(bad)?;
                Some(Value::Name(Dentry { dir, cookie, name, ino, kind }))
            }
            (RowKey::Xattr(..), _, Some(value)) => Some(Value::Xattr(value)),
            (&RowKey::Stripe(ino, index), _, Some(bytes)) => {
                Some(Value::Stripe(stripe::decode(ino, index, &bytes)?))
            }
            _ => None,
        };
        Ok(PastRow { key, point: u64::from_be_bytes(*point), value, bytes: stored.bytes })
    }
}

/// Whether a record is a past stripe, the only kind that can refer to objects.
pub fn is_stripe(key: &[u8]) -> bool {
    key.first() == Some(&PAST) && key.get(TABLE_AT) == Some(&STRIPE)
}

/// The objects that a record refers to, once per extent. Fails with `Io`.
pub fn objects(key: &[u8], value: &[u8]) -> Result<Vec<ObjectName>> {
    Ok(match is_stripe(key).then(|| PastRow::decode(key, value)).transpose()? {
        Some(PastRow { value: Some(Value::Stripe(extents)), .. }) => {
            stripe::objects(&extents).collect()
        }
        _ => Vec::new(),
    })
}

/// The column `objects` of a record. A malformed one counts, so that a scan reports it.
pub(in crate::metadata) fn object_count(key: &[u8], value: &[u8]) -> i64 {
    objects(key, value).map_or(1, |objects| objects.len() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::suite;

    #[test]
    fn past_rows_round_trip_and_sort_by_row_before_point() {
        let (ino, tree) = (Ino(5), suite::whole_tree());
        let entry = tree.dentries.into_values().flatten().next().unwrap();
        let rows = [
            (RowKey::Name(entry.dir, entry.cookie), Value::Name(entry)),
            (RowKey::Inode(ino), Value::Inode(suite::inode(ino, 3))),
            (RowKey::Xattr(ino, b"user.a".to_vec()), Value::Xattr(Vec::new())),
            (RowKey::Xattr(ino, b"user.ab".to_vec()), Value::Xattr(vec![1])),
            (RowKey::Stripe(ino, 7), Value::Stripe(suite::stripe(7))),
        ];
        let mut keys = Vec::new();
        for (key, value) in rows {
            assert_eq!(RowKey::of_index_key(&key.index_key(9)).as_ref(), Ok(&key));
            for (point, value) in [(9, None), (FINAL, Some(value))] {
                let row = PastRow { key: key.clone(), point, value, bytes: 4 };
                assert_eq!(PastRow::decode(&key.at(point), &row.encode()).as_ref(), Ok(&row));
                let has_object = matches!(row.value, Some(Value::Stripe(_)));
                assert_eq!(object_count(&key.at(point), &row.encode()), i64::from(has_object));
                keys.push(key.at(point));
            }
        }
        assert!(keys.is_sorted());
    }
}
