//! Checks a request for delegations (`docs/internals/design/delegated-directories.md`).

use super::abandoned;
use super::mutate::Mutator;
use crate::nameserver::{Caller, resolve};
use dfs_core::access::WRITE;
use dfs_core::attr::Kind;
use dfs_core::callback::Key;
use dfs_core::history::view::is_old;
use dfs_core::limits::DELEGATED_PER_REQUEST;
use dfs_core::{Code, FsError, Ino, Result, Seq};

impl Mutator {
    /// Delegates those of `inos` that the caller may change and no other client is using. Returns
    /// them, and the sequence number as of which they are delegated. Fails with `AccessDenied` if
    /// the caller may request none.
    pub async fn delegate(&self, caller: &Caller, mut inos: Vec<Ino>) -> Result<(Vec<Ino>, Seq)> {
        self.state.may_change(caller)?;
        if inos.len() > DELEGATED_PER_REQUEST {
            fail!(Invalid, "{} inodes exceed the limit of {DELEGATED_PER_REQUEST}", inos.len());
        }
        inos.sort_unstable();
        inos.dedup();
        {
            let machines = self.state.lock();
            machines.sessions.check(caller.sid, caller.epoch, self.state.clock.now())?;
            // A promise also shows that the session has passed the access check for the inode.
            inos.retain(|ino| machines.hub.promised(caller.sid, Key::Attr(*ino)));
        }
        inos.retain(|ino| abandoned::by_another(&self.state, caller, *ino).is_none());
        let (cx, store) = (self.state.context(caller), &*self.state.store);
        let mut wanted = Vec::new();
        for attr in store.inode_batch(&inos)?.into_iter().flatten().map(|inode| inode.attr) {
            if !caller.who.owns(&attr) && !resolve::permits(&cx, store, &attr, WRITE)? {
                continue;
            }
            if is_old(attr.ino) || self.is_near_limit(caller, &attr) {
                continue;
            }
            match (attr.kind, attr.nlink) {
                (Kind::Directory, 1..) => wanted.push(Key::Dir(attr.ino)),
                (_, 1) => wanted.push(Key::Attr(attr.ino)),
                _ => {}
            }
        }
        if wanted.is_empty() {
            let text = "none of the inodes is cached by this client and changeable by the caller";
            return Err(FsError::new(Code::AccessDenied, text));
        }
        self.coherence.delegate(caller.sid, wanted).await
    }
}
