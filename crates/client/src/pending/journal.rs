//! The operation journal: the unconfirmed changes of a mount, for the daemon that follows a crash
//! (`docs/internals/design/delegated-directories.md`).
//!
//! ```text
//! slot  length:u32 crc32c(record):u32 record
//! ```
//!
//! The file is sparse, with a slot every 128 KiB. Numbers are little-endian, a record is an encoded
//! [`Record`], and a length of 0 marks a free slot. Each change has its own slot, so the file needs
//! no compaction. A kill can tear a write between pages, so a longer record gets its length last.
//! Records survive the daemon, but only those of a [`Checkpoint`] survive a power loss.

use super::checkpoint::{Checkpoint, Schedule};
use crate::cache::Cache;
use dfs_core::change_queue::{Change, ChangeKind};
use dfs_core::loss::Hold;
use dfs_core::name::Name;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::v1::{CommitReq, OneCall, one_call};
use parking_lot::Mutex;
use prost::Message;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;

const HEAD: usize = 8;
const PAGE_BYTES: usize = 4096;
/// Enough for a commit with the data of a small file.
const SLOT_BYTES: usize = 128 * 1024;
const SLOTS_MAX: usize = 1024;
/// The kinds of changes by their number in a record.
const KINDS: [ChangeKind; 3] =
    [ChangeKind::Update, ChangeKind::ExclusiveCreate, ChangeKind::Removal];

/// A request that may have been sent, a deferred create, the fence of a user, or a hold.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Record {
    /// The request. One that may have been sent has its session and operation ID.
    #[prost(message, optional, tag = "1")]
    pub(crate) call: Option<OneCall>,
    /// Its number in the queue; 0 unless it is a request.
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    /// The verifier of the session that it was sent in.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) verifier: Vec<u8>,
    /// The boot ID and the inode number of the journal file at that time.
    #[prost(bytes = "vec", tag = "4")]
    origin: Vec<u8>,
    /// Why a replay of this deferred create has failed, if it has.
    #[prost(string, tag = "5")]
    pub(crate) refusal: String,
    /// The fields of its [`Change`], with 0 for an unknown inode.
    #[prost(uint32, tag = "6")]
    kind: u32,
    #[prost(uint32, tag = "7")]
    uid: u32,
    #[prost(uint64, tag = "8")]
    inode: u64,
    #[prost(uint64, tag = "9")]
    dir: u64,
    #[prost(bytes = "vec", repeated, tag = "10")]
    names: Vec<Vec<u8>>,
    /// The ID of the file system; 0 if the server does not report it.
    #[prost(uint64, tag = "11")]
    pub(crate) file_system: u64,
    /// The position of the queue at a deferred create.
    #[prost(uint64, tag = "12")]
    pub(crate) position: u64,
    /// The kernel's request whose whole effect it is, on a mount that outlives its daemon; else 0.
    #[prost(uint64, tag = "13")]
    pub(crate) kernel_request: u64,
    /// That request waits for the reply, so only a successor on the same mount repeats it.
    #[prost(bool, tag = "14")]
    pub(crate) is_awaited: bool,
    /// It changes something in the directory of an exclusive lock, or below.
    #[prost(bool, tag = "20")]
    pub(crate) is_under_lock: bool,
    /// Release 0.1.1 reads such a record as the fence of `uid`.
    #[prost(message, optional, tag = "21")]
    pub(crate) hold: Option<HoldEntry>,
    /// The cause of `refusal` is that another client has created the name.
    #[prost(bool, tag = "22")]
    pub(crate) is_name_taken: bool,
}

/// A [`Hold`], for the next daemon.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HoldEntry {
    #[prost(uint64, tag = "1")]
    pub(crate) ino: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) owner: u64,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) dir: Option<u64>,
    #[prost(uint32, optional, tag = "4")]
    pub(crate) uid: Option<u32>,
    #[prost(uint32, tag = "5")]
    pub(crate) taker: u32,
    #[prost(uint32, optional, tag = "6")]
    pub(crate) opener: Option<u32>,
    /// The user as the server knows it.
    #[prost(uint32, tag = "7")]
    pub(crate) user: u32,
    /// The last known path of the file.
    #[prost(bytes = "vec", tag = "8")]
    pub(crate) path: Vec<u8>,
    /// The start of the name server that has granted the lock.
    #[prost(uint32, tag = "9")]
    pub(crate) leader_epoch: u32,
    /// The session's latest lapse at the grant.
    #[prost(uint64, tag = "10")]
    pub(crate) last_lapse: u64,
    #[prost(bool, tag = "11")]
    pub(crate) is_lost: bool,
}

impl HoldEntry {
    pub(super) fn key(&self) -> (Ino, u64) {
        (Ino(self.ino), self.owner)
    }

    pub(super) fn hold(&self) -> Hold {
        let HoldEntry { ino, owner, dir, uid, taker, opener, .. } = *self;
        Hold { ino: Ino(ino), owner, dir: dir.map(Ino), uid, taker, opener, ..Hold::default() }
    }
}

impl Record {
    /// The record of a request that is about to be sent.
    pub(crate) fn of_request(number: u64, change: &Change, request: one_call::Request) -> Record {
        Record {
            call: Some(OneCall { request: Some(request), ..OneCall::default() }),
            number,
            kind: kind_number(change.kind),
            uid: change.uid,
            inode: change.inode.map_or(0, |ino| ino.0),
            dir: change.dir.map_or(0, |ino| ino.0),
            names: change.names.iter().map(|name| name.as_bytes().to_vec()).collect(),
            ..Record::default()
        }
    }

    /// The record of a deferred create.
    pub(crate) fn of_create(request: CommitReq) -> Record {
        let call =
            OneCall { request: Some(one_call::Request::Commit(request)), ..OneCall::default() };
        Record { call: Some(call), ..Record::default() }
    }

    /// The record of a user who has lost an exclusive creation.
    pub(crate) fn of_fence(uid: u32) -> Record {
        Record { uid, ..Record::default() }
    }

    pub(super) fn of_hold(hold: HoldEntry) -> Record {
        Record { uid: hold.user, hold: Some(hold), ..Record::default() }
    }

    /// The same record, for a request of the kernel.
    pub(crate) fn for_kernel(self, kernel_request: u64, is_awaited: bool) -> Record {
        Record { kernel_request, is_awaited, ..self }
    }

    /// Whether its request comes from [`dfs_proto::call::probe_of_commit`].
    pub(crate) fn is_probe(&self) -> bool {
        matches!(self.request(), Some(one_call::Request::Commit(commit)) if commit.grant == 0)
    }

    /// The same record, for a file that `uid` has opened with `O_EXCL`.
    pub(crate) fn exclusive(self, uid: u32) -> Record {
        Record { kind: kind_number(ChangeKind::ExclusiveCreate), uid, ..self }
    }

    pub(crate) fn request(&self) -> Option<&one_call::Request> {
        self.call.as_ref()?.request.as_ref()
    }

    /// The request, if it creates a file.
    pub(crate) fn create(&self) -> Option<&CommitReq> {
        match self.request()? {
            one_call::Request::Commit(commit) if commit.create.is_some() => Some(commit),
            _ => None,
        }
    }

    pub(crate) fn change(&self) -> Change {
        let inode = |number| (number != 0).then_some(Ino(number));
        Change {
            kind: KINDS.get(self.kind as usize).copied().unwrap_or(ChangeKind::Removal),
            uid: self.uid,
            inode: inode(self.inode),
            dir: inode(self.dir),
            names: self.names.iter().filter_map(|name| Name::new(name).ok()).collect(),
        }
    }
}

/// The position of a record. Dropping it leaves the record to the next daemon.
#[derive(Debug)]
pub(crate) struct Slot(usize);

/// The journal of one client. It stores nothing until it is opened.
#[derive(Debug, Default)]
pub(crate) struct Journal(Mutex<Option<OpenJournal>>);

#[derive(Debug)]
struct OpenJournal {
    file: File,
    path: PathBuf,
    verifier: [u8; 16],
    boot: [u8; 16],
    origin: Vec<u8>,
    file_system: u64,
    /// The record in each slot, to restore the file if the cache directory is removed.
    slots: Vec<Option<Record>>,
    /// Locked during a flush.
    schedule: Arc<tokio::sync::Mutex<Schedule>>,
}

enum SlotContent {
    Free,
    Corrupt,
    Intact(Box<Record>),
}

impl Journal {
    /// Opens or creates the journal of a cache. Returns the records of earlier daemons, in order.
    ///
    /// Requests from a copied file are dropped, and so are those from another boot that no checkpoint
    /// covers. They may have been confirmed since, and the server no longer recognizes those as
    /// repetitions. All requests are dropped if a record is corrupt, because any may rely on it.
    pub(crate) fn open(&self, cache: &Cache) -> Result<Vec<(Slot, Record)>> {
        let path = cache.operations_file();
        let failed = |e| FsError::new(Code::Io, format!("cannot open {}: {e}", path.display()));
        let mut open =
            OpenJournal::new(path.clone(), cache.verifier(), cache.boot()).map_err(failed)?;
        let mut found = open.load().map_err(failed)?;
        found.sort_by_key(|(_, record)| record.number);
        *self.0.lock() = Some(open);
        Ok(found)
    }

    /// Whether the server cannot have executed a deferred create that is left after the replay. That
    /// is unknown after a reboot, in a copied cache, and for those of release aa3fa6a.
    pub(crate) fn is_unsent(&self, create: &Record) -> bool {
        create.position != 0 && self.is_own(create)
    }

    /// Whether a record is from this boot and this very file.
    pub(super) fn is_own(&self, record: &Record) -> bool {
        self.0.lock().as_ref().is_some_and(|open| open.origin == record.origin)
    }

    /// Sets the file system and the session's verifier for the records that follow. Call it when
    /// the requests of earlier daemons are gone.
    pub(crate) fn set_session(&self, file_system: u64, verifier: [u8; 16]) {
        if let Some(open) = &mut *self.0.lock() {
            (open.file_system, open.verifier) = (file_system, verifier);
            if let Err(error) = Checkpoint::remove(&open.path) {
                tracing::warn!(%error, "cannot remove the checkpoint of the operation journal");
            }
        }
    }

    /// The blocking work that makes held-up requests durable, if it is due. Call it about once a
    /// second.
    pub(crate) fn due_flush(&self) -> Option<impl FnOnce() + Send + use<>> {
        // A write to a slow disk must not delay the caller.
        let open = self.0.try_lock()?;
        let OpenJournal { path, origin, slots, schedule, .. } = open.as_ref()?;
        let mut schedule = schedule.clone().try_lock_owned().ok()?;
        let is_acknowledged = |it: &&Record| it.number != 0 && !it.is_awaited && !it.is_probe();
        let requests = slots.iter().flatten().filter(is_acknowledged).map(|it| it.number);
        let mut numbers = Vec::from_iter(requests);
        numbers.sort_unstable();
        let checkpoint = Checkpoint { number: schedule.step(numbers)?, origin: origin.clone() };
        let path = path.clone();
        Some(move || {
            if let Err(error) = checkpoint.write(&path) {
                tracing::warn!(%error, "cannot flush the operation journal");
                *schedule = Schedule::default();
            }
        })
    }

    /// Writes the journal again after the cache directory was recreated.
    pub(crate) fn restore(&self) -> io::Result<()> {
        let Some(open) = &mut *self.0.lock() else { return Ok(()) };
        let mut new = OpenJournal::new(open.path.clone(), open.verifier, open.boot)?;
        (new.slots, new.file_system) = (std::mem::take(&mut open.slots), open.file_system);
        *open = new;
        let records = open.slots.iter().cloned().enumerate();
        let records: Vec<_> = records.filter_map(|(at, record)| Some((at, record?))).collect();
        records.into_iter().try_for_each(|(at, record)| open.write(at, record))
    }

    /// Writes a record to `slot`, or to a free slot if that is `None`. Returns whether it did.
    pub(crate) fn write(&self, slot: &mut Option<Slot>, record: Record) -> bool {
        let Some(open) = &mut *self.0.lock() else { return true };
        let free = || open.slots.iter().position(Option::is_none).unwrap_or(open.slots.len());
        let at = slot.as_ref().map_or_else(free, |slot| slot.0);
        let written = open.write(at, record);
        match &written {
            Ok(()) => *slot = Some(Slot(at)),
            Err(error) => tracing::debug!(%error, "cannot journal a change"),
        }
        written.is_ok()
    }

    /// Frees a slot.
    pub(crate) fn clear(&self, slot: Option<Slot>) {
        let (Some(Slot(at)), Some(open)) = (slot, &mut *self.0.lock()) else { return };
        open.slots[at] = None;
        // Losing the other records needs a crash to matter, but a stale one could be repeated.
        let cleared =
            open.file.write_all_at(&[0; HEAD], offset(at)).or_else(|_| open.file.set_len(0));
        if let Err(error) = cleared {
            tracing::warn!(%error, "cannot remove a confirmed change from the operation journal");
        }
    }
}

impl OpenJournal {
    fn new(path: PathBuf, verifier: [u8; 16], boot: [u8; 16]) -> io::Result<OpenJournal> {
        let mut options = OpenOptions::new();
        let file =
            options.read(true).write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        let origin = boot.into_iter().chain(file.metadata()?.ino().to_le_bytes()).collect();
        let (slots, schedule) = Default::default();
        Ok(OpenJournal { file, path, verifier, boot, origin, file_system: 0, slots, schedule })
    }

    fn load(&mut self) -> io::Result<Vec<(Slot, Record)>> {
        let count = self.file.metadata()?.len().div_ceil(SLOT_BYTES as u64).min(SLOTS_MAX as u64);
        let found = (0..count as usize).map(|at| self.read(at)).collect::<io::Result<Vec<_>>>()?;
        let is_corrupt = found.iter().any(|content| matches!(content, SlotContent::Corrupt));
        if is_corrupt {
            tracing::warn!("the operation journal is corrupt; dropping its unconfirmed changes");
        }
        let (mut corrupt, checkpoint) = (Vec::new(), Checkpoint::read(&self.path));
        for (at, content) in found.into_iter().enumerate() {
            self.slots.push(None);
            match content {
                SlotContent::Free => {}
                SlotContent::Corrupt => corrupt.push(at),
                SlotContent::Intact(record) if self.is_usable(&record, &checkpoint, is_corrupt) => {
                    self.slots[at] = Some(*record);
                }
                SlotContent::Intact(record) => {
                    let change = record.change();
                    tracing::warn!(?change, "dropping a change that cannot be repeated safely");
                    self.file.write_all_at(&[0; HEAD], offset(at))?;
                }
            }
        }
        // Last, so that another crash cannot hide the corruption from the remaining requests.
        corrupt.into_iter().try_for_each(|at| self.file.write_all_at(&[0; HEAD], offset(at)))?;
        if count > 0 && self.slots.iter().all(Option::is_none) {
            self.file.set_len(0)?;
        }
        let slots = self.slots.iter().cloned().enumerate();
        Ok(slots.filter_map(|(at, record)| Some((Slot(at), record?))).collect())
    }

    fn is_usable(&self, record: &Record, checkpoint: &Checkpoint, is_corrupt: bool) -> bool {
        let is_same_file = record.origin.ends_with(&self.origin[self.boot.len()..]);
        let is_flushed = record.origin == checkpoint.origin && record.number <= checkpoint.number;
        let is_complete = record.origin == self.origin || is_same_file && is_flushed;
        record.number == 0 || is_complete && !is_corrupt
    }

    fn read(&self, at: usize) -> io::Result<SlotContent> {
        let read = |len: usize, skip: usize| {
            let mut bytes = vec![0; len];
            match self.file.read_exact_at(&mut bytes, offset(at) + skip as u64) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
                read => read.map(|()| Some(bytes)),
            }
        };
        let Some(head) = read(HEAD, 0)? else { return Ok(SlotContent::Free) };
        let [len, sum] = [0, 4].map(|at| u32::from_le_bytes([0, 1, 2, 3].map(|n| head[at + n])));
        if (len, sum) == (0, 0) {
            return Ok(SlotContent::Free);
        }
        let bytes = read((len as usize).min(SLOT_BYTES - HEAD), HEAD)?;
        let intact =
            bytes.filter(|bytes| bytes.len() == len as usize && crc32c::crc32c(bytes) == sum);
        let record = intact.and_then(|bytes| Record::decode(&bytes[..]).ok());
        Ok(record.map_or(SlotContent::Corrupt, |record| SlotContent::Intact(Box::new(record))))
    }

    fn write(&mut self, at: usize, record: Record) -> io::Result<()> {
        let (verifier, origin) = (self.verifier.to_vec(), self.origin.clone());
        let record = Record { verifier, origin, file_system: self.file_system, ..record };
        let len = record.encoded_len();
        if at >= SLOTS_MAX || HEAD + len > SLOT_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut bytes = Vec::with_capacity(HEAD + len);
        bytes.extend((len as u64).to_le_bytes());
        record.encode(&mut bytes).expect("a vector grows");
        let sum = crc32c::crc32c(&bytes[HEAD..]);
        bytes[4..HEAD].copy_from_slice(&sum.to_le_bytes());
        let (first, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES));
        self.file.write_all_at(rest, offset(at) + PAGE_BYTES as u64)?;
        self.file.write_all_at(first, offset(at))?;
        self.slots.resize(self.slots.len().max(at + 1), None);
        self.slots[at] = Some(record);
        Ok(())
    }
}

fn kind_number(kind: ChangeKind) -> u32 {
    KINDS.iter().take_while(|other| **other != kind).count() as u32
}

fn offset(slot: usize) -> u64 {
    (slot * SLOT_BYTES) as u64
}

#[cfg(test)]
pub(super) mod tests;
