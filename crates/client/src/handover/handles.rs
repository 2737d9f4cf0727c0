//! The entries of open files and directories.

use super::{Key, Kind, Table};
use crate::types::OpenFlags;
use dfs_core::Ino;
use dfs_core::access::Credentials;
use dfs_core::loss::{Author, Stamp};
use dfs_core::name::Name;
use dfs_proto::{convert, v1};
use prost::Message;

/// The version of an open file.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct VersionEntry {
    #[prost(uint64, tag = "1")]
    pub(crate) ver: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) size: u64,
}

/// Where stale pages may have both stores and outdated bytes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StaleRanges {
    #[prost(message, repeated, tag = "1")]
    pub(crate) ranges: Vec<dfs_proto::v1::Range>,
}

/// An open file or directory.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HandleEntry {
    #[prost(uint64, tag = "1")]
    pub(crate) ino: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) opener: Option<v1::Caller>,
    /// The kernel's request that opened it.
    #[prost(uint64, tag = "3")]
    pub(crate) request: u64,
    /// The bits of [`OpenFlags`], in the order of [`fields`].
    #[prost(uint32, tag = "4")]
    pub(crate) flags: u32,
    /// The flags of the program, if the file is in strict mode.
    #[prost(uint32, optional, tag = "5")]
    pub(crate) strict_flags: Option<u32>,
    /// The version that a reader stays on.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) snapshot: Option<u64>,
    /// The kernel caches the listing of the directory.
    #[prost(bool, tag = "7")]
    pub(crate) caches_listing: bool,
    /// The directory has small positions.
    #[prost(bool, tag = "8")]
    pub(crate) has_small_positions: bool,
    /// The directory in which a file was opened.
    #[prost(uint64, tag = "9")]
    pub(crate) dir: u64,
    /// Its name there; empty if unknown.
    #[prost(bytes = "vec", tag = "10")]
    pub(crate) name: Vec<u8>,
    /// The local user who opened it.
    #[prost(uint32, optional, tag = "20")]
    pub(crate) local_uid: Option<u32>,
    /// The thread that opened it; 0 if unknown.
    #[prost(uint32, tag = "21")]
    pub(crate) thread: u32,
}

/// Why a handle fails from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Its unsaved data is gone or in the recovery area, so it cannot write.
    Writes = 1,
    /// Its locks or its version are gone.
    Everything = 2,
    /// Its opener has lost a lock on another file, so its mapped stores are refused.
    Stores = 3,
}

fn fields(flags: &mut OpenFlags) -> [&mut bool; 9] {
    let OpenFlags { read, execute, write, append, truncate, exclusive, direct, strict, sync } =
        flags;
    [read, execute, write, append, truncate, exclusive, direct, strict, sync]
}

fn to_bits(mut flags: OpenFlags) -> u32 {
    fields(&mut flags).into_iter().zip(0..).map(|(is_set, bit)| u32::from(*is_set) << bit).sum()
}

fn from_bits(bits: u32) -> OpenFlags {
    let mut flags = OpenFlags::default();
    fields(&mut flags).into_iter().zip(0..).for_each(|(flag, bit)| *flag = bits >> bit & 1 == 1);
    flags
}

impl HandleEntry {
    pub(crate) fn new(
        ino: Ino,
        creds: &Credentials,
        flags: OpenFlags,
        request: u64,
    ) -> HandleEntry {
        let (opener, flags) = (Some(convert::credentials_to(creds)), to_bits(flags));
        HandleEntry { ino: ino.0, opener, request, flags, ..HandleEntry::default() }
    }

    pub(crate) fn opened_at(self, place: Option<(Ino, Name)>) -> HandleEntry {
        let (dir, name) =
            place.map(|(dir, name)| (dir.0, name.as_bytes().into())).unwrap_or_default();
        HandleEntry { dir, name, ..self }
    }

    pub(crate) fn opened_by(self, opener: Option<Stamp>) -> HandleEntry {
        let Author { uid, thread } = opener.map_or(Author::UNKNOWN, |stamp| stamp.author);
        HandleEntry { local_uid: uid, thread, ..self }
    }

    /// The stamp of the open, as a successor counts it.
    pub(crate) fn stamp(&self) -> Option<Stamp> {
        let author = Author { uid: Some(self.local_uid?), thread: self.thread };
        Some(Stamp { author, position: 0 })
    }

    pub(crate) fn creds(&self) -> Credentials {
        self.opener.as_ref().map_or_else(Credentials::nobody, convert::credentials_from)
    }

    pub(crate) fn open_flags(&self) -> OpenFlags {
        from_bits(self.flags)
    }

    pub(crate) fn strict_open_flags(&self) -> Option<OpenFlags> {
        self.strict_flags.map(from_bits)
    }
}

impl Table {
    /// Records that a file was opened in strict mode with these flags.
    pub(crate) fn set_strict(&self, fh: u64, flags: OpenFlags) {
        if let Some(entry) = self.get::<HandleEntry>(Kind::File.of(fh)) {
            let strict_flags = Some(to_bits(flags));
            self.put(Kind::File.of(fh), || HandleEntry { strict_flags, ..entry });
        }
    }

    /// Records a loss for the open handles of a file, or of all files.
    pub(crate) fn record_loss(&self, ino: Option<Ino>, loss: Loss) {
        for (Key(_, fh, _), entry) in self.all::<HandleEntry>(Kind::File) {
            if ino.is_none_or(|ino| ino.0 == entry.ino) {
                self.record_loss_of_handle(fh, loss);
            }
        }
    }

    pub(crate) fn record_loss_of_handle(&self, fh: u64, loss: Loss) {
        self.put(Key(Kind::Lost, fh, loss as u64), || ());
    }

    pub(crate) fn has_loss(&self, fh: u64, loss: Loss) -> bool {
        self.get::<()>(Key(Kind::Lost, fh, loss as u64)).is_some()
    }

    pub(crate) fn remove_file(&self, fh: u64) {
        self.remove(Kind::File.of(fh));
        self.remove_later(Kind::Base.of(fh));
        for loss in [Loss::Writes, Loss::Everything, Loss::Stores] {
            self.remove_later(Key(Kind::Lost, fh, loss as u64));
        }
    }
}
