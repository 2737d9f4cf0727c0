//! Turns a batch into one statement that is conditional on the position of the database.
//!
//! Each column is one array parameter, so neither the text nor the number of parameters grows with
//! the batch. A single statement also never leaves a transaction open when its client disappears.

use super::connection::Query;
use super::hints::{AnswerFloors, Hints, KeyHash, RowAddresses};
use super::position::Position;
use super::schema::FORMAT_WITH_HISTORY;
use super::table::{self, Kind, Table, Value};
use crate::metadata::codec::{attr, past, stripe};
use crate::metadata::records;
use crate::metadata::rows::object_key;
use crate::metadata::sqlite::schema::{kind_number, runs, stored};
use crate::metadata::{Batch, Durability};
use dfs_core::{Code, FsError, Result, Seq};
use prost::Message;
use std::collections::{BTreeMap, HashMap};

/// PostgreSQL closes the connection on a message of 1 GiB, and that would be retried forever.
const BYTES_MAX: usize = 900 << 20;

/// The tables in which a row can change with every commit.
const REWRITTEN: [&Table; 5] =
    [&table::NUMBER, &table::INODE, &table::STRIPE, &table::RECORD, &table::SESSION];
/// More rows of one table in a commit are found by their keys alone.
const ADDRESSED_MAX: usize = 1024;

/// The value of `synchronous_commit` for a durable commit: it must wait for a synchronous standby,
/// whatever default the server has.
pub(super) const SYNCHRONOUS: &str = "CASE WHEN current_setting('synchronous_commit') IN \
    ('off', 'local') THEN 'on' ELSE current_setting('synchronous_commit') END";

/// Row changes, as the parts of a `WITH` clause. No two of them may change the same row.
pub(super) struct Changes {
    query: Query,
    parts: Vec<String>,
    /// An expression for the change of the number of inodes.
    inodes: String,
    bytes: usize,
    addresses: RowAddresses,
    /// Queries for the checksums and the new addresses of rows.
    returning: Vec<String>,
    /// The keys of those rows, by checksum.
    pub keys: HashMap<i64, KeyHash>,
}

impl Changes {
    pub(super) fn none() -> Changes {
        let (parts, addresses, returning, keys) = Default::default();
        let (query, inodes) = (Query::new(""), "0".into());
        Changes { query, parts, inodes, bytes: 0, addresses, returning, keys }
    }

    /// Fails with `Invalid` (a stripe out of order) or `Io` (too large).
    pub(super) fn of(batch: &Batch, Hints { addresses, answers }: &Hints) -> Result<Changes> {
        batch.check()?;
        let mut changes = Changes { addresses: addresses.clone(), ..Changes::none() };
        changes.add_tree(batch);
        changes.add_sessions(batch, answers);
        changes.add_records(batch);
        let counts = |count: &dfs_core::refcount::RefCount| {
            vec![Value::Int(count.refs), Value::Int(count.released_s)]
        };
        let key = |name: &_| vec![Value::Bytes(object_key(*name))];
        changes.apply(&table::OBJECT, &batch.counts, key, counts);
        let numbers = batch.numbers.iter();
        changes.put(
            &table::NUMBER,
            numbers.map(|(name, n)| vec![Value::Text(name.to_string()), Value::unsigned(*n)]),
        );
        if changes.bytes > BYTES_MAX {
            let text = format!("cannot commit {} bytes in one PostgreSQL statement", changes.bytes);
            return Err(FsError::new(Code::Io, text));
        }
        Ok(changes)
    }

    /// The statement that applies the changes and moves the database from `from` to `epoch` and
    /// `seq`. It divides by zero if the database is not at `from`. Its last columns are the number
    /// of inodes, the address of the leader's row, and the input of [`RowAddresses::record`].
    pub(super) fn fenced(
        self,
        from: &Position,
        epoch: u16,
        seq: Seq,
        durability: Durability,
    ) -> Query {
        let Changes { mut query, parts, inodes, mut returning, .. } = self;
        let [table, old_epoch, old_seq, epoch, seq] =
            [from.table, from.epoch.into(), stored(from.seq.0), epoch.into(), stored(seq.0)]
                .map(|number| query.bind(number));
        let synchronous = if durability == Durability::Strict { SYNCHRONOUS } else { "'off'" };
        let parts = parts.iter().enumerate().map(|(n, part)| format!(", part{n} AS ({part})"));
        // The row of the leader.
        query.rows += 1;
        let address = query.bind(from.address.to_string());
        let advance = |row: &str| {
            format!(
                "UPDATE leader SET epoch = {epoch}, seq = {seq}, inodes = inodes + {inodes},
                   checksum_epoch = CASE WHEN checksum_epoch = epoch THEN {epoch} END
                 WHERE {row} AND tableoid::bigint = {table} AND epoch = {old_epoch}
                   AND seq = {old_seq}
                 RETURNING inodes, ctid::text"
            )
        };
        returning.push("SELECT '' WHERE false".into());
        // The parts run when the main query reads them, or after it, so the fence is first.
        query.sql = format!(
            "WITH by_address AS ({}), by_key AS ({}){}
             SELECT 1 / count(*), set_config('synchronous_commit', {synchronous}, true),
               max(inodes), max(ctid), ARRAY({})
             FROM (TABLE by_address UNION ALL TABLE by_key) AS fence",
            advance(&format!("ctid = {address}::tid")),
            advance("id = 0 AND NOT EXISTS (TABLE by_address)"),
            parts.collect::<String>(),
            returning.join(" UNION ALL ")
        );
        query
    }

    /// Inserts or replaces whole rows, and computes their checksums.
    pub(super) fn put(&mut self, table: &Table, rows: impl IntoIterator<Item = Vec<Value>>) {
        let rows: Vec<_> = rows.into_iter().collect();
        if rows.is_empty() {
            return;
        }
        let checksums: Vec<i64> = rows.iter().map(|row| table.checksum(row).into()).collect();
        let is_addressed =
            rows.len() <= ADDRESSED_MAX && REWRITTEN.iter().any(|it| it.name == table.name);
        let keys = rows.iter().filter(|_| is_addressed).map(|row| KeyHash::of(table, row));
        let keys = Vec::from_iter(keys);
        self.keys.extend(checksums.iter().copied().zip(keys.iter().copied()));
        let (arrays, checksums) = (self.arrays(table.columns, rows), self.query.bind(checksums));
        let values = table.columns[table.key..].iter().map(|(name, _)| *name).chain(["checksum"]);
        let set = Vec::from_iter(values.map(|name| format!("{name} = excluded.{name}"))).join(", ");
        let (name, key) = (table.name, table.names(table.key));
        let columns = format!("{}, checksum", table.names(table.columns.len()));
        let insert = |filter: &str| {
            format!(
                "INSERT INTO {name} ({columns})
                 SELECT * FROM unnest({arrays}, {checksums}) AS given ({columns}) {filter}
                 ON CONFLICT ({key}) DO UPDATE SET {set}"
            )
        };
        if !is_addressed {
            return self.parts.push(insert(""));
        }
        let (addresses, first) = (self.query.bind(self.addresses.of(keys)), self.parts.len());
        let key_in = |row: &str| {
            let names = table.columns[..table.key].iter().map(|(name, _)| format!("{row}.{name}"));
            Vec::from_iter(names).join(", ")
        };
        let (found, wanted) = (key_in(name), key_in("excluded"));
        let written = format!("{name}.checksum || ' ' || {name}.ctid::text AS written");
        // With `=`, the planner could use the index on the key.
        self.parts.push(format!(
            "UPDATE {name} SET {set}
             FROM unnest({arrays}, {checksums}, {addresses}::tid[]) AS excluded ({columns}, address)
             WHERE {name}.ctid = address AND ROW({found}) IS NOT DISTINCT FROM ROW({wanted})
             RETURNING {found}, {written}"
        ));
        let rest = insert(&format!("WHERE ({key}) NOT IN (SELECT {key} FROM part{first})"));
        self.parts.push(format!("{rest} RETURNING {written}"));
        self.returning.extend([first, first + 1].map(|n| format!("SELECT written FROM part{n}")));
    }

    /// Deletes the rows whose first columns have these values.
    fn delete(&mut self, table: &Table, keys: Vec<Vec<Value>>) {
        let Some(count) = keys.first().map(Vec::len) else { return };
        let (names, arrays) = (table.names(count), self.arrays(&table.columns[..count], keys));
        let wanted = Vec::from_iter((0..count).map(|n| format!("key{n}"))).join(", ");
        self.delete_where(table, &arrays, &wanted, &format!("({names}) = ({wanted})"));
    }

    /// Deletes the rows that meet `condition` for an element of `arrays`, which have these `names`.
    fn delete_where(&mut self, table: &Table, arrays: &str, names: &str, condition: &str) {
        // `OFFSET` forces one lookup per element. For a join with a table that has few live rows,
        // the planner reads the whole index, with all dead ones.
        self.parts.push(format!(
            "DELETE FROM {0} WHERE ctid = ANY(ARRAY(
               SELECT found.ctid FROM unnest({arrays}) AS wanted ({names}),
                 LATERAL (SELECT ctid FROM {0} WHERE {condition} OFFSET 0) AS found))",
            table.name
        ));
    }

    /// Puts or deletes each row of a map.
    fn apply<K, V>(
        &mut self,
        table: &Table,
        rows: &BTreeMap<K, Option<V>>,
        key: impl Fn(&K) -> Vec<Value>,
        values: impl Fn(&V) -> Vec<Value>,
    ) {
        let (mut put, mut deleted) = (Vec::new(), Vec::new());
        for (id, row) in rows {
            match row {
                Some(row) => put.push(key(id).into_iter().chain(values(row)).collect()),
                None => deleted.push(key(id)),
            }
        }
        self.put(table, put);
        self.delete(table, deleted);
    }

    /// Binds one array for each column, and returns the placeholders.
    fn arrays(&mut self, columns: &[(&str, Kind)], rows: Vec<Vec<Value>>) -> String {
        self.query.rows += rows.len();
        let mut rows: Vec<_> = rows.into_iter().map(Vec::into_iter).collect();
        let mut placeholders = Vec::new();
        for (_, kind) in columns {
            let (mut ints, mut bools, mut bytes, mut texts) = (vec![], vec![], vec![], vec![]);
            for value in rows.iter_mut().filter_map(Iterator::next) {
                match value {
                    Value::Int(value) => ints.push(value),
                    Value::Bool(value) => bools.push(value),
                    Value::Bytes(value) => bytes.push(value),
                    Value::Text(value) => texts.push(value),
                }
            }
            // An element takes 4 bytes for its length, and a number 8 more.
            self.bytes += 12 * rows.len() + bytes.iter().map(Vec::len).sum::<usize>();
            placeholders.push(match kind {
                Kind::Int => self.query.bind(ints),
                Kind::Bool => self.query.bind(bools),
                Kind::Bytes => self.query.bind(bytes),
                Kind::Text => self.query.bind(texts),
            });
        }
        placeholders.join(", ")
    }

    fn add_tree(&mut self, batch: &Batch) {
        use Value::{Bytes, Int};
        let unsigned = Value::unsigned;
        if !batch.inodes.is_empty() {
            let after = self.query.bind(batch.inodes.values().flatten().count() as i64);
            let all: Vec<i64> = batch.inodes.keys().map(|ino| stored(ino.0)).collect();
            let keys = all.iter().map(|ino| KeyHash::of(&table::INODE, &[Int(*ino)]));
            let (addresses, all) = (self.query.bind(self.addresses.of(keys)), self.query.bind(all));
            self.inodes = format!(
                "{after} - (SELECT count(coalesce(
                   (SELECT 1 FROM inode WHERE ctid = address AND ino IS NOT DISTINCT FROM wanted),
                   (SELECT 1 FROM inode WHERE ino = wanted)))
                 FROM unnest({all}, {addresses}::tid[]) AS changed (wanted, address))"
            );
        }
        self.apply(
            &table::INODE,
            &batch.inodes,
            |ino| vec![unsigned(ino.0)],
            |row| {
                let attr = attr::store(&row.attr).encode_to_vec();
                vec![Int(row.attr.nlink.into()), unsigned(row.unit), Bytes(attr)]
            },
        );
        self.apply(
            &table::DENTRY,
            &batch.dentries,
            |(dir, cookie)| vec![unsigned(dir.0), unsigned(*cookie)],
            |row| {
                let name = Bytes(row.name.as_bytes().into());
                vec![name, unsigned(row.ino.0), Int(kind_number(row.kind))]
            },
        );
        self.apply(
            &table::XATTR,
            &batch.xattrs,
            |(ino, name)| vec![unsigned(ino.0), Bytes(name.clone())],
            |value| vec![Bytes(value.clone())],
        );
        self.apply(
            &table::STRIPE,
            &batch.stripes,
            |(ino, index)| vec![unsigned(ino.0), unsigned(*index)],
            |row| vec![Int(stripe::objects(row).count() as i64), Bytes(stripe::encode(row))],
        );
    }

    fn add_records(&mut self, batch: &Batch) {
        let (mut put, mut deleted) = (Vec::new(), Vec::new());
        for (key, value) in &batch.records {
            let id = Value::Bytes(key.clone());
            match value {
                Some(value) => {
                    let objects = Value::Int(past::object_count(key, value));
                    put.push(vec![id, objects, Value::Bytes(value.clone())]);
                }
                None => deleted.push(vec![id]),
            }
        }
        self.put(&table::RECORD, put);
        self.delete(&table::RECORD, deleted);
        if batch.records.contains_key(&records::Table::Settings.key(&[])) {
            let raise = format!("value = '{FORMAT_WITH_HISTORY}' WHERE name = 'format'");
            self.parts.push(format!("UPDATE config SET {raise}"));
        }
    }

    /// The batch's deletions of session state also apply to rows that it adds.
    fn add_sessions(&mut self, batch: &Batch, floors: &AnswerFloors) {
        use Value::{Bool, Bytes, Int, Text};
        let (unsigned, forgotten) = (Value::unsigned, &batch.forget_sessions);
        self.apply(
            &table::SESSION,
            &batch.sessions,
            |sid| vec![unsigned(sid.0)],
            |row| {
                let (uuid, verifier) = (Bytes(row.uuid.into()), Bytes(row.verifier.into()));
                let text = Text(row.description.replace('\0', " "));
                let (epoch, floor) = (unsigned(row.epoch), unsigned(row.floor));
                vec![epoch, uuid, verifier, text, floor, Bool(row.absent)]
            },
        );
        let lost = batch.lost.iter().filter(|row| !forgotten.contains(&row.sid)).map(|row| {
            let fence = unsigned(row.fence.unwrap_or_default().0);
            vec![unsigned(row.sid.0), unsigned(row.ino.0), Bool(row.fence.is_none()), fence]
        });
        self.put(&table::LOST, lost);
        self.delete(&table::LOST, forgotten.iter().map(|sid| vec![unsigned(sid.0)]).collect());

        let answers = batch.answers.iter().filter(|((sid, op), _)| !batch.forgets(*sid, *op));
        let answers = answers.map(|((sid, op), answer)| {
            vec![unsigned(sid.0), unsigned(op.0), Bytes(answer.clone())]
        });
        self.put(&table::ANSWER, answers);
        let done = batch.answers_done.iter();
        let done = done.filter_map(|(sid, kept)| Some((sid, kept.0.checked_sub(1)?)));
        let ranges = done.chain(forgotten.iter().map(|sid| (sid, u64::MAX)));
        let ranges =
            ranges.filter(|(sid, last)| floors.of(**sid) <= *last).flat_map(|(sid, last)| {
                runs(floors.of(*sid), last)
                    .map(move |(first, last)| vec![unsigned(sid.0), Int(first), Int(last)])
            });
        let ranges: Vec<_> = ranges.collect();
        if !ranges.is_empty() {
            let arrays = self.arrays(&[("", Kind::Int); 3], ranges);
            let condition = "sid = session AND op BETWEEN low AND high";
            self.delete_where(&table::ANSWER, &arrays, "session, low, high", condition);
        }
    }
}
