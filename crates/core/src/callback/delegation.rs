//! Directory delegations. A session that is the only one to cache a directory may create files in
//! it locally and report them later (`docs/internals/design/delegated-directories.md`).
//!
//! A delegation is an exclusive promise on a directory's entries. It is issued with the reply to a
//! change of those entries. It ends with the promise, or with the ack of an `Undelegate`, which the
//! shell sends before any other session reads or changes the directory. Directories and files are
//! also delegated on request (`eviction.rs`).

use super::{CallbackManager, IntentKey, Item, Key, Push};
use crate::planted::{Fault, planted};
use crate::{BootTime, Ino, SessionId};

impl CallbackManager {
    /// Delegates each directory in `kept` whose entries and attributes are promised to this session
    /// alone. Returns the delegated directories.
    pub(super) fn delegate(&mut self, session: SessionId, kept: &[Key]) -> Vec<Ino> {
        let mut delegated = Vec::new();
        for key in kept {
            let Key::Dir(dir) = *key else { continue };
            let alone = [Key::Dir(dir), Key::Attr(dir)]
                .into_iter()
                .all(|key| self.promises.holders(key).all(|holder| holder == session));
            // A kept attribute promise means that no other change to this directory is in flight.
            // While a recall is pending, its ack would end the new delegation.
            let asked_back = self.is_recalled(session, dir);
            if alone
                && kept.contains(&Key::Attr(dir))
                && (!asked_back || planted(Fault::DelegatedWhileAskedBack))
            {
                self.promises.delegate_to(session, dir);
                delegated.push(dir);
            }
        }
        delegated
    }

    /// Whether the session has not answered an `Undelegate` of the directory.
    pub(super) fn is_recalled(&self, session: SessionId, dir: Ino) -> bool {
        let asks = |push: &Push| match push {
            Push::Inval { items, .. } => items.contains(&Item::Undelegate { dir }),
            Push::DropAll { .. } | Push::Trim { .. } => false,
        };
        let line = self.queues.get(&session);
        line.is_some_and(|line| line.unacked.values().any(|unacked| asks(&unacked.push)))
    }

    /// Restores the delegations that a session held before the server stopped. They last until the
    /// session answers a recall or is expired.
    pub(super) fn restore_delegations(
        &mut self,
        now: BootTime,
        session: SessionId,
        dirs: Vec<Ino>,
    ) {
        self.activate(now, session);
        for dir in dirs {
            self.promises.issue(session, Key::Dir(dir));
            self.promises.delegate_to(session, dir);
        }
    }

    /// Whether another session has a promise on this key.
    pub fn is_known_to_others(&self, session: SessionId, key: Key) -> bool {
        self.promises.holders(key).any(|holder| holder != session)
    }

    /// All delegated inodes and their holders.
    pub fn delegations(&self) -> Vec<(Ino, SessionId)> {
        let files = self.delegated_files.between(Ino(0), Ino(u64::MAX));
        self.promises.delegations().into_iter().chain(files).collect()
    }

    /// The session that holds the delegation of an inode.
    pub fn delegate_of(&self, ino: Ino) -> Option<SessionId> {
        self.promises.delegate(ino).or_else(|| self.delegated_files.of(ino).next())
    }

    /// The inode whose delegation to another session must end before `session` may read `key`.
    pub fn delegated_from(&self, session: SessionId, key: Key) -> Option<Ino> {
        let (Key::Attr(ino) | Key::Dir(ino)) = key;
        self.delegate_of(ino).filter(|holder| *holder != session).map(|_| ino)
    }

    /// Like `delegated_from`, for a mutation by `session` that touches `keys`.
    pub fn delegated_under<'a>(
        &self,
        session: SessionId,
        keys: impl IntoIterator<Item = &'a IntentKey>,
    ) -> Option<Ino> {
        keys.into_iter().find_map(|key| {
            let (IntentKey::Dir(ino) | IntentKey::Name(ino, _) | IntentKey::Attr(ino)) = key;
            self.delegated_from(session, Key::Dir(*ino))
        })
    }
}
