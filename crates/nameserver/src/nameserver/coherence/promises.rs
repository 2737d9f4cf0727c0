//! Grants callback promises to readers (PROTOCOL 3.1).

use super::Coherence;
use crate::nameserver::Caller;
use crate::nameserver::views::has_other_access_now;
use dfs_core::callback::Key;
use dfs_core::history::view::is_snapshots_dir;
use dfs_core::name::Name;
use dfs_core::{Ino, Seq};

/// The callback promises that come with a reply.
#[derive(Clone, Copy, Debug, Default)]
pub struct Promised {
    /// The sequence number as of which the reply is valid.
    pub as_of: Seq,
    /// The attributes are promised.
    pub attr: bool,
    /// The names are promised.
    pub names: bool,
    /// Another client appends to the file, or to one of them.
    pub appended: bool,
    /// An inode that is delegated to another client, which may have changed it. The read must be
    /// repeated after a recall.
    pub delegated: Option<Ino>,
}

impl Promised {
    /// Combines the promises of two reads in one reply.
    pub(crate) fn and(self, other: Promised) -> Promised {
        Promised {
            attr: other.attr,
            appended: self.appended | other.appended,
            delegated: self.delegated.or(other.delegated),
            ..self
        }
    }
}

impl Coherence {
    /// Promises the attributes of an inode; `as_of` precedes the read of the state.
    pub fn promise_attr(&self, caller: &Caller, ino: Ino) -> Promised {
        let promised = self.promise(caller, Key::Attr(ino), None);
        Promised { attr: promised.names, names: false, ..promised }
    }

    /// Promises a key. The result is in `names`, whatever the kind of key.
    pub fn promise(&self, caller: &Caller, key: Key, name: Option<&Name>) -> Promised {
        let is_hidden = matches!(key, Key::Dir(dir)
            if has_other_access_now(&*self.state.store, dir).unwrap_or(true));
        let now = self.state.clock.now();
        let mut machines = self.state.lock();
        let delegated = machines.hub.delegated_from(caller.sid, key);
        // No invalidation would announce the buffered writes that change the size.
        let is_extended =
            matches!(key, Key::Attr(ino) if machines.grants.is_extended(caller.sid, ino));
        // Nor would any announce a new snapshot.
        let (Key::Attr(ino) | Key::Dir(ino)) = key;
        let may_promise = !machines.sessions.in_grace() && !is_extended && !is_snapshots_dir(ino);
        let names = may_promise && !is_hidden && machines.hub.promise(now, caller.sid, key, name);
        let appended =
            matches!(key, Key::Attr(ino) if machines.grants.is_appended(caller.sid, ino));
        Promised { as_of: machines.as_of(), attr: false, names, appended, delegated }
    }
}
