//! Directory delegations. A session that is the only one to cache a directory may create files in
//! it locally and report them later (`docs/internals/design/delegated-directories.md`).
//!
//! A delegation is an exclusive promise on a directory's entries. It is issued with the reply to a
//! change of those entries. It ends with the promise, or with the ack of an `Undelegate`, which the
//! shell sends before any other session reads or changes the directory.
//!
//! Directories and files are also delegated on request. The promises of other sessions are broken
//! first (eviction). That takes no intents, so a session that does not respond delays only the
//! request. An inode is then delegated if nobody has returned to it. A wanted inode is named by a
//! key: [`Key::Dir`] for a directory, [`Key::Attr`] for a file.

use super::{CallbackManager, Effect, IntentKey, Item, Key, MutationId, Push};
use crate::planted::{Fault, planted};
use crate::seq::Sequencer;
use crate::{BootTime, Ino, SessionId};
use std::collections::BTreeMap;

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
            let recalled = self.is_recalled(session, dir);
            if alone
                && kept.contains(&Key::Attr(dir))
                && (!recalled || planted(Fault::DelegatedWhileAskedBack))
            {
                self.promises.delegate_to(session, dir);
                delegated.push(dir);
            }
        }
        delegated
    }

    /// Whether the session has not answered an `Undelegate` of the directory.
    pub(super) fn is_recalled(&self, session: SessionId, dir: Ino) -> bool {
        let recalls = |push: &Push| match push {
            Push::Inval { items, .. } => items.contains(&Item::Undelegate { dir }),
            Push::DropAll { .. } | Push::Trim { .. } => false,
        };
        let queue = self.queues.get(&session);
        queue.is_some_and(|queue| queue.unacked.values().any(|unacked| recalls(&unacked.push)))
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

    /// Whether only the promises of other sessions stand in the way of a delegation. Open holds do
    /// not: they outlast the handle, and a handle without a promise shows nothing without a recall.
    pub fn may_delegate(&self, now: BootTime, session: SessionId, wanted: Key) -> bool {
        let (ino, mut keys) = promises_of(wanted);
        keys.all(|key| self.promises.is_intact(session, key) && !self.heat.is_hot(now, key))
            && self.queues.get(&session).is_some_and(|queue| queue.drop_all.is_none())
            && self.intents.holders(ino).all(|m| self.mutations[&m].origin == session)
            && self.delegated_from(session, wanted).is_none()
            && !self.is_recalled(session, ino)
            && self.readers(session, wanted).all(|reader| {
                self.queues.get(&reader).is_none_or(|queue| now >= queue.evictable_from)
            })
    }

    /// Keeps a session from being evicted before `until`.
    pub fn postpone_evictions(&mut self, session: SessionId, until: BootTime) {
        self.push_queue(session).evictable_from = until;
    }

    /// The other sessions that cache a wanted inode. A session may appear twice.
    pub fn readers(&self, session: SessionId, wanted: Key) -> impl Iterator<Item = SessionId> {
        let holders = promises_of(wanted).1.flat_map(|key| self.promises.holders(key));
        holders.filter(move |holder| *holder != session)
    }

    pub(super) fn evict(
        &mut self,
        now: BootTime,
        m: MutationId,
        wanted: &[Key],
        seq: &mut Sequencer,
        out: &mut Vec<Effect>,
    ) {
        let origin = self.mutations.get(&m).expect("eviction by an unknown mutation").origin;
        let mut shares: BTreeMap<SessionId, Vec<Item>> = BTreeMap::new();
        for key in wanted.iter().flat_map(|wanted| promises_of(*wanted).1) {
            for reader in self.promises.holders(key).filter(|holder| *holder != origin) {
                let item = match key {
                    Key::Attr(ino) => Item::Attr { ino },
                    Key::Dir(dir) => {
                        self.evicted.add(reader, dir, self.config.promises_per_session);
                        Item::DirAll { dir }
                    }
                };
                shares.entry(reader).or_default().push(item);
            }
        }
        if planted(Fault::DelegatedWhileCached) {
            shares.clear();
        }
        self.send_shares(now, m, Default::default(), shares, seq.next(), out);
    }

    /// Delegates an inode if this session alone uses it. Returns whether it is delegated.
    pub fn delegate_wanted(&mut self, now: BootTime, session: SessionId, wanted: Key) -> bool {
        let is_shared = self.readers(session, wanted).next().is_some();
        if !self.may_delegate(now, session, wanted)
            || is_shared && !planted(Fault::DelegatedWhileCached)
        {
            return false;
        }
        match wanted {
            Key::Dir(dir) => {
                self.promises.delegate_to(session, dir);
                true
            }
            Key::Attr(file) => {
                self.delegated_files.add(session, file, self.config.promises_per_session)
            }
        }
    }

    /// If `items` remove one name and its inode, what the sessions evicted from its directory need
    /// to tell programs that watch the inode. The change does not wait for them.
    pub(super) fn removal_notices(
        &self,
        origin: SessionId,
        items: &[Item],
    ) -> Vec<(SessionId, Vec<Item>)> {
        let is_part = |item: &&Item| matches!(item, Item::DirNames { .. } | Item::Nlink0 { .. });
        let notice: Vec<&Item> = items.iter().filter(is_part).take(3).collect();
        let [Item::DirNames { dir, names }, Item::Nlink0 { .. }] = notice[..] else {
            return Vec::new();
        };
        let sessions = self.evicted.of(*dir).filter(|other| *other != origin && names.len() == 1);
        sessions.map(|session| (session, notice.iter().copied().cloned().collect())).collect()
    }

    /// Whether sessions were evicted from a directory. Their programs may still work below it.
    pub fn has_evicted(&self, dir: Ino) -> bool {
        self.evicted.claimed(dir)
    }

    /// Promises the names of a directory to the evicted sessions again, so that they learn of a
    /// subdirectory's move. Does nothing while it is delegated.
    pub fn readmit(&mut self, dir: Ino) {
        if self.delegate_of(dir).is_some() {
            return;
        }
        for session in self.evicted.take(dir) {
            self.promises.issue(session, Key::Dir(dir));
        }
    }
}

/// The inode of a wanted key, and the promises that its delegation needs.
fn promises_of(wanted: Key) -> (Ino, impl Iterator<Item = Key> + Clone) {
    let (Key::Attr(ino) | Key::Dir(ino)) = wanted;
    let names = matches!(wanted, Key::Dir(_)).then_some(wanted);
    (ino, names.into_iter().chain([Key::Attr(ino)]))
}
