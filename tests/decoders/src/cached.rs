//! Decoders for the client's on-disk formats.

use crate::{Decoder, unsealed, wire, work_dir};
use dfs_client::cache::{Cache, Owner, Unsaved};
use dfs_client::recovered::{Meta, RecoveryArea};
use dfs_core::range::Range;
use dfs_core::time::Timestamp;
use dfs_core::{Fence, Ino, Result as Checked};
use dfs_proto::v1::CommitReq;
use prost::Message;
use std::path::Path;

const FILE: Ino = Ino(7);
/// Paths of the journal and the data of `FILE`, relative to the cache directory.
const JOURNAL_FILE: &str = "unsaved/0000000000000007";
const WORKING_FILE: &str = "data/07/0000000000000007";
const SLOTS_FILE: &str = "slots";
/// Size of a file that is too large to be stored in the index.
const SIZE: usize = 100_000;
pub const ROOM: u64 = 1 << 30;

/// Opens a cache that holds `FILE`, filled with sevens, and runs `work` on it.
pub fn cache(
    work_dir: &Path,
    size: usize,
    work: impl FnOnce(&Cache) -> Checked<()>,
) -> Checked<()> {
    let cache = Cache::open(work_dir, ROOM)?;
    let file = cache.open_file(FILE, 3, size as u64)?;
    file.fill(3, 0, &vec![7; size])?;
    file.set_owner(Owner { fence: Fence(5), path: b"/a/b".to_vec(), uid: 1000 })?;
    work(&cache)
}

fn file_of(size: usize, path: &str, work: impl FnOnce(&Cache) -> Checked<()>) -> Vec<u8> {
    let (work_dir, mut bytes) = (work_dir(), Vec::new());
    let worked = cache(work_dir.path(), size, |cache| {
        work(cache)?;
        // Read while the cache is open, because closing it removes some files.
        bytes = std::fs::read(work_dir.path().join(path)).expect("it is there");
        Ok(())
    });
    worked.expect("there is room");
    bytes
}

/// Applies one modification of each kind. The last write stays unconfirmed.
fn work(cache: &Cache) -> Checked<()> {
    let file = cache.open_file(FILE, 3, 0)?;
    file.write(10, &[7; 20])?;
    file.truncate(1000)?;
    file.punch(Range::new(100, 200), true)?;
    file.write(50, &[7; 100])
}

/// Opens a cache with these files twice and checks that both find the same unsaved data.
fn unsaved(files: [(&str, &[u8]); 3]) -> Result<Vec<Unsaved>, String> {
    let work_dir = work_dir();
    for (path, bytes) in files {
        let path = work_dir.path().join(path);
        std::fs::create_dir_all(path.parent().expect("it has a folder")).expect("there is room");
        std::fs::write(path, bytes).expect("there is room");
    }
    let look = || -> Checked<Vec<Unsaved>> {
        let cache = Cache::open(work_dir.path(), ROOM)?;
        if let Some(file) = cache.get(FILE)? {
            file.read(Range::new(0, SIZE as u64), &mut Vec::new())?;
        }
        cache.unsaved()
    };
    let first = look().map_err(|error| error.to_string())?;
    assert_eq!(look().as_ref(), Ok(&first), "unsaved data after reopening");
    Ok(first)
}

/// The journal of a file's unsaved changes.
pub const JOURNAL: Decoder = Decoder {
    name: "journal",
    samples: || [1000, SIZE].map(|size| file_of(size, JOURNAL_FILE, work)).to_vec(),
    read: |input| {
        unsaved([(JOURNAL_FILE, input), (WORKING_FILE, &[7; SIZE]), (SLOTS_FILE, b"")])?;
        Ok(input.to_vec())
    },
    seal: |journal| {
        let Some((prefix, _)) = journal.split_first_chunk::<12>() else { return };
        let body = u32::from_le_bytes([prefix[8], prefix[9], prefix[10], prefix[11]]) as usize;
        let Some((header, rest)) = journal.split_at_mut_checked(12 + body) else { return };
        let salt = crc32c::crc32c(header);
        let Some((sum, mut rest)) = rest.split_first_chunk_mut::<4>() else { return };
        *sum = salt.to_le_bytes();
        while let Some((record, behind)) = rest.split_first_chunk_mut::<25>() {
            let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|n| record[at + n]));
            let len = number(9).saturating_sub(number(1)) as usize;
            let len = if record[0] == 9 && len <= behind.len() { len } else { 0 };
            let (bytes, next) = behind.split_at_mut(len);
            if len > 0 {
                record[17..21].copy_from_slice(&crc32c::crc32c(bytes).to_le_bytes());
            }
            let sum = crc32c::crc32c_append(salt, &record[..21]);
            record[21..].copy_from_slice(&sum.to_le_bytes());
            rest = next;
        }
    },
};

/// Size of a slot and of its header, in bytes.
const SLOT: usize = 20 * 1024;
const SLOT_HEADER: usize = 68;

/// Writes that were acknowledged but not yet applied.
pub const SLOTS: Decoder = Decoder {
    name: "slots",
    samples: || {
        let write = |cache: &Cache| {
            let file = cache.open_file(FILE, 3, 0)?;
            file.write_buffered(5000, &[8; 100])?;
            file.write_buffered(70_000, &[9; 10])
        };
        let mut slots = file_of(SIZE, SLOTS_FILE, write);
        slots.truncate(SLOT + 200);
        vec![slots]
    },
    read: |input| {
        let journal = file_of(SIZE, JOURNAL_FILE, work);
        unsaved([(JOURNAL_FILE, &journal), (WORKING_FILE, &[7; SIZE]), (SLOTS_FILE, input)])?;
        Ok(input.to_vec())
    },
    seal: |slots| {
        for slot in slots.chunks_mut(SLOT) {
            let Some((header, data)) = slot.split_at_mut_checked(SLOT_HEADER) else { return };
            let len = u32::from_le_bytes([header[40], header[41], header[42], header[43]]) as usize;
            let data = &data[..len.min(data.len())];
            header[60..64].copy_from_slice(&crc32c::crc32c(data).to_le_bytes());
            let sum = crc32c::crc32c(&header[..64]);
            header[64..].copy_from_slice(&sum.to_le_bytes());
        }
    },
};

/// Encodes commits in the format of the deferred-create file.
fn deferred(commits: &[CommitReq]) -> Vec<u8> {
    let mut all = Vec::new();
    for commit in commits {
        let payload = commit.encode_to_vec();
        all.extend(1u32.to_le_bytes());
        all.extend((payload.len() as u32).to_le_bytes());
        all.extend([0; 4]);
        all.extend(payload);
    }
    (DEFERRED.seal)(&mut all);
    all
}

/// Deferred creates: new files that have not been sent to the server.
pub const DEFERRED: Decoder = Decoder {
    name: "deferred",
    samples: || {
        let commit = wire::example::<CommitReq>("CommitReq");
        vec![deferred(&[commit.clone(), CommitReq { ino: 9, ..commit }])]
    },
    read: |input| {
        let work_dir = work_dir();
        let path = work_dir.path().join("deferred");
        std::fs::write(&path, input).expect("there is room");
        let left = dfs_client::left_by_earlier(&path).map_err(|error| error.to_string())?;
        Ok(deferred(&left))
    },
    seal: |mut rest| {
        while let Some((head, behind)) = rest.split_first_chunk_mut::<12>() {
            let len = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
            let Some((payload, next)) = behind.split_at_mut_checked(len) else { return };
            let sum = crc32c::crc32c_append(crc32c::crc32c(&head[..4]), payload);
            head[8..].copy_from_slice(&sum.to_le_bytes());
            rest = next;
        }
    },
};

/// The manifest of an entry in the recovery area.
pub const MANIFEST: Decoder = Decoder {
    name: "manifest",
    samples: || {
        let (work_dir, recovered) = (work_dir(), work_dir());
        let mut text = Vec::new();
        let saved = cache(work_dir.path(), SIZE, |cache| {
            work(cache)?;
            let area = RecoveryArea::open(recovered.path(), ROOM)?;
            let (path, reason) = (b"/a\n\xff".to_vec(), "the file is gone".to_owned());
            let meta = Meta { path, uid: 5, reason, time: Timestamp { seconds: -5, nanos: 7 } };
            let entry = area.save(&*cache.open_file(FILE, 3, 0)?, meta, 4, 0)?;
            let manifest = recovered.path().join(entry.name).with_extension("txt");
            text = std::fs::read(manifest).expect("it is there");
            Ok(())
        });
        saved.expect("there is room");
        vec![text]
    },
    read: |input| {
        let work_dir = work_dir();
        std::fs::write(work_dir.path().join("a.txt"), input).expect("there is room");
        let entry =
            RecoveryArea::of(work_dir.path()).get("a").map_err(|error| error.to_string())?;
        assert_eq!(entry.name, "a");
        Ok(input.to_vec())
    },
    seal: unsealed,
};
