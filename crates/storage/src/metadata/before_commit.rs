//! A view of the store for checks that hold their intents. The running commit can change only the
//! times and counters of their directories, so they need not see it.

use super::{Dentry, Inode, MetaStore, Read, Record, Stripe};
use dfs_core::{Ino, OpId, Result, SessionId};

/// The store, with single inodes read by [`MetaStore::inode_before_commit`].
pub struct BeforeCommit<'a>(pub &'a dyn MetaStore);

impl Read for BeforeCommit<'_> {
    fn inode(&self, ino: Ino) -> Result<Option<Inode>> {
        self.0.inode_before_commit(ino)
    }

    fn inode_batch(&self, inos: &[Ino]) -> Result<Vec<Option<Inode>>> {
        self.0.inode_batch(inos)
    }

    fn dentries(&self, dir: Ino, first: u64, last: u64, limit: usize) -> Result<Vec<Dentry>> {
        self.0.dentries(dir, first, last, limit)
    }

    fn names_of(&self, ino: Ino) -> Result<Vec<Dentry>> {
        self.0.names_of(ino)
    }

    fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.0.xattrs(ino)
    }

    fn stripes(&self, ino: Ino, first: u64, last: u64) -> Result<Vec<(u64, Stripe)>> {
        self.0.stripes(ino, first, last)
    }

    fn answer(&self, sid: SessionId, op: OpId) -> Result<Option<Vec<u8>>> {
        self.0.answer(sid, op)
    }

    fn number(&self, name: &str) -> Result<Option<u64>> {
        self.0.number(name)
    }

    fn records(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>> {
        self.0.records(from, to, limit)
    }
}
