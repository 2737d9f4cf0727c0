//! Decoders for the server's on-disk formats.

use crate::{Decoder, unsealed, wire, work_dir};
use dfs_core::attr::{Attr, Kind};
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::name::Name;
use dfs_core::range::Range;
use dfs_core::{Fence, FsError, Ino, OpId, Result as Checked, Seq, SessionId};
use dfs_proto::convert;
use dfs_server::nameserver::op::Outcome;
use dfs_server::storage::metadata::{
    Batch, Dentry, Durability, Inode, Logged, LostRow, MemoryStore, MetaStore, Read, Row,
    SessionRow,
};
use dfs_server::storage::objects::{self, ObjectStore};
use std::path::Path;

fn error_text(error: FsError) -> String {
    error.to_string()
}

fn attr(ino: u64, kind: Kind) -> Attr {
    let example = convert::attr_from(wire::example("Attr")).expect("it is right");
    Attr { ino: Ino(ino), kind, ..example }
}

/// Stored replies to operations.
pub const ANSWER: Decoder = Decoder {
    name: "answer",
    samples: || {
        let (object, dir) = (Some(attr(7, Kind::Symlink)), Some(attr(1, Kind::Directory)));
        vec![Outcome { object, dir, created: true, ..Outcome::default() }.encode()]
    },
    read: |input| Outcome::decode(input).map(|outcome| outcome.encode()).map_err(error_text),
    seal: unsealed,
};

/// The active log file of a new store after one commit.
const LOG_FILE: &str = "meta.log-a";
const OTHER_FILE: &str = "meta.log-b";

fn open_log(work_dir: &Path) -> Checked<Logged<MemoryStore>> {
    Logged::open(MemoryStore::new(), &work_dir.join("meta"), 0)
}

/// Opens a store that crashed in its first generation, with `log` as that generation's log.
fn replay(log: &[u8]) -> Checked<Batch> {
    let work_dir = work_dir();
    let (first, killed) = (open_log(work_dir.path())?, MemoryStore::new());
    first.raise_epoch()?;
    let mut position = Batch::default();
    for name in ["log.next", "log.open"] {
        position.numbers.extend(first.number(name)?.map(|number| (name.into(), number)));
    }
    killed.commit(killed.epoch()?, Seq(0), &position, Durability::Strict)?;
    let copy = crate::work_dir();
    let previous = std::fs::copy(work_dir.path().join(OTHER_FILE), copy.path().join(OTHER_FILE));
    previous.and_then(|_| std::fs::write(copy.path().join(LOG_FILE), log)).expect("there is room");
    rows(&Logged::open(killed, &copy.path().join("meta"), 0)?)
}

/// Returns the log of a store after these commits.
fn log_of(batches: &[Batch]) -> Checked<Vec<u8>> {
    let work_dir = work_dir();
    let store = open_log(work_dir.path())?;
    for (batch, number) in batches.iter().zip(1..) {
        store.commit(store.epoch()?, Seq(number), batch, Durability::Relaxed)?;
    }
    Ok(std::fs::read(work_dir.path().join(LOG_FILE)).expect("it is there"))
}

/// Builds a batch with a row of every kind and `len` bytes of inline file data.
pub fn batch(len: usize) -> Batch {
    let (file, sid, mut batch) = (Ino(7), SessionId(3), Batch::default());
    let inode = Inode { attr: attr(7, Kind::File), unit: 1 << 20 };
    batch.inodes.extend([(file, Some(inode)), (Ino(8), None)]);
    let name = Name::new(b"a").expect("it is one");
    let entry = Dentry { dir: Ino(1), cookie: 256, name, ino: file, kind: Kind::File };
    batch.dentries.extend([((Ino(1), 256), Some(entry)), ((Ino(1), 512), None)]);
    batch.xattrs.insert((file, b"user.a".to_vec()), Some(b"value".to_vec()));
    let object = Source::Object(ObjectName { ino: file, born: 2, n: 1 }, 5);
    let stripe = vec![
        Extent { range: Range::new(0, 100), source: object },
        Extent {
            range: Range::of_len(200, len as u64),
            source: Source::Inline(vec![7; len].into()),
        },
    ];
    batch.stripes.extend([((file, 0), Some(stripe)), ((file, 1), None)]);
    let session = SessionRow {
        sid,
        epoch: 2,
        uuid: [1; 16],
        verifier: [2; 16],
        description: "host".to_owned(),
        floor: 5,
        absent: true,
    };
    batch.sessions.extend([(sid, Some(session)), (SessionId(4), None)]);
    batch.lost.extend([Some(Fence(9)), None].map(|fence| LostRow { sid, ino: file, fence }));
    batch.answers.insert((sid, OpId(5)), b"answer".to_vec());
    batch.answers_done.insert(sid, OpId(4));
    batch.numbers.insert("ino_limit".into(), 1000);
    batch
}

/// Returns all rows of a store that can be listed.
pub fn rows(store: &impl MetaStore) -> Checked<Batch> {
    let (mut batch, mut found) = (Batch::default(), Vec::new());
    store.each_row(&mut |row| found.push(row))?;
    for row in found {
        match row? {
            Row::Inode(row) => {
                let ino = row.attr.ino;
                let xattrs = store.xattrs(ino)?.into_iter();
                batch.xattrs.extend(xattrs.map(|(name, value)| ((ino, name), Some(value))));
                batch.inodes.insert(ino, Some(row));
            }
            Row::Name(row) => drop(batch.dentries.insert((row.dir, row.cookie), Some(row))),
            Row::Stripe(ino, index, row) => drop(batch.stripes.insert((ino, index), Some(row))),
        }
    }
    let recovered = store.recover()?;
    batch.sessions.extend(recovered.sessions.into_iter().map(|row| (row.sid, Some(row))));
    batch.lost.extend(recovered.lost);
    Ok(batch)
}

/// A file of the metadata write-ahead log.
pub const LOG: Decoder = Decoder {
    name: "log",
    samples: || {
        let logs = [vec![batch(300), batch(310)], vec![Batch::default(), batch(5)]];
        logs.map(|batches| log_of(&batches).expect("a new store takes them")).to_vec()
    },
    read: |input| replay(input).and_then(|rows| log_of(&[rows])).map_err(error_text),
    seal: |log| {
        let Some((header, mut rest)) = log.split_at_mut_checked(20) else { return };
        let (generation, sum) = (header[8..16].to_vec(), crc32c::crc32c(&header[..16]));
        header[16..].copy_from_slice(&sum.to_le_bytes());
        while let Some((head, behind)) = rest.split_at_mut_checked(8) {
            let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
            let Some((payload, next)) = behind.split_at_mut_checked(len) else { return };
            let sum = crc32c::crc32c_append(crc32c::crc32c(&generation), payload);
            head[4..].copy_from_slice(&sum.to_le_bytes());
            rest = next;
        }
    },
};

const OBJECT_NAME: ObjectName = ObjectName { ino: Ino(7), born: 8, n: 9 };
/// Bytes covered by each checksum in an object.
const BLOCK: usize = 65_536;
/// Size of the footer that follows the checksum table.
const FOOTER: usize = 64;

/// Returns the object file that stores this data.
fn object_of(content: &[u8]) -> Checked<Vec<u8>> {
    let work_dir = work_dir();
    let (store, _) = ObjectStore::open(work_dir.path(), OBJECTS)?;
    let mut writer = store.create(OBJECT_NAME, content.len() as u64)?;
    writer.write(content, crc32c::crc32c(content))?;
    writer.finish()?;
    Ok(std::fs::read(work_dir.path().join(ObjectStore::place(OBJECT_NAME))).expect("it is there"))
}

const OBJECTS: objects::Options = objects::Options { durability: Durability::Relaxed, reserve: 0 };

/// An object file.
pub const OBJECT: Decoder = Decoder {
    name: "object",
    samples: || {
        let contents = [vec![7; 1], vec![7; 300], vec![7; BLOCK + 5]];
        contents.map(|content| object_of(&content).expect("there is room")).to_vec()
    },
    read: |input| {
        let work_dir = work_dir();
        let path = work_dir.path().join(ObjectStore::place(OBJECT_NAME));
        std::fs::create_dir_all(path.parent().expect("it has folders")).expect("there is room");
        std::fs::write(path, input).expect("there is room");
        let (store, _) = ObjectStore::open(work_dir.path(), OBJECTS).map_err(error_text)?;
        let len = store.content_len(OBJECT_NAME).map_err(error_text)?;
        let content = store.read(OBJECT_NAME, 0, len.unwrap_or_default()).map_err(error_text)?;
        object_of(&content).map_err(error_text)
    },
    seal: |object| {
        let Some(rest) = object.len().checked_sub(FOOTER) else { return };
        let Some(len) = rest.checked_sub(4 * rest.div_ceil(BLOCK + 4)) else { return };
        let (content, tail) = object.split_at_mut(len);
        let (table, footer) = tail.split_at_mut(rest - len);
        for (block, sum) in content.chunks(BLOCK).zip(table.chunks_mut(4)) {
            sum.copy_from_slice(&crc32c::crc32c(block).to_le_bytes());
        }
        footer[36..40].copy_from_slice(&crc32c::crc32c(table).to_le_bytes());
        let sum = crc32c::crc32c(&footer[..60]);
        footer[60..].copy_from_slice(&sum.to_le_bytes());
    },
};
