//! Deprecated names and signatures of earlier releases.

use crate::metadata::{Asked, Metadata, Naming};
use crate::rpc::Rpc;
use bytes::Bytes;
use dfs_core::access::Credentials;
use dfs_core::attr::Attr;
use dfs_core::extent::ObjectName;
use dfs_core::name::Name;
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Result};
use dfs_proto::v1;

#[doc(hidden)]
impl Metadata {
    #[deprecated(note = "use `begin_removal`")]
    pub fn remove_early(
        &self,
        (dir, name): (Ino, &Name),
        victim: Ino,
        (at, open): (Timestamp, bool),
        may: impl FnOnce(&Attr, &Attr) -> bool,
    ) -> Option<u64> {
        self.begin_removal(dir, name, victim, at, open, may)
    }

    #[deprecated(note = "use `confirm_removal`")]
    pub fn removed_early(
        &self,
        asked: Asked,
        mark: &v1::Mark,
        dir: Attr,
        name: &Name,
        (gone, number): (Attr, u64),
    ) {
        self.confirm_removal(asked, mark, dir, name, gone, number);
    }

    #[deprecated(note = "use `undo_removal`")]
    pub fn not_removed(&self, dir: Ino, name: &Name, (victim, number): (Ino, u64)) {
        self.undo_removal(dir, name, victim, number);
    }

    #[deprecated(note = "use `confirm_link`")]
    pub fn named_early(
        &self,
        asked: Asked,
        mark: &v1::Mark,
        naming: &Naming,
        dir: Attr,
        (attr, number): (Attr, u64),
    ) {
        self.confirm_link(asked, mark, naming, dir, attr, number);
    }
}

#[doc(hidden)]
impl Rpc {
    #[deprecated(note = "use `read_object_range`")]
    pub async fn read_object(
        &self,
        who: &Credentials,
        (file, name): (Ino, ObjectName),
        off: u64,
        len: u64,
    ) -> Result<Bytes> {
        self.read_object_range(who, file, name, off, len).await
    }

    #[deprecated(note = "use `read_object_pieces`")]
    pub async fn read_object_in_pieces(
        &self,
        who: &Credentials,
        (file, name): (Ino, ObjectName),
        off: u64,
        len: u64,
    ) -> Result<Vec<Bytes>> {
        self.read_object_pieces(who, file, name, off, len).await
    }
}
