//! Decides whether the present state of an inode lets a caller read its automatic history.
//!
//! | The inode | Its history is for |
//! |---|---|
//! | has a name | those who may read it there |
//! | was replaced by a rename | its owner, and those who may read its successor |
//! | was removed | those who see it in the trash |
//!
//! The last permissions of a replaced or removed inode apply too, so that renaming another file
//! over a private one reveals nothing. Where the trash has lost an entry, only the owner remains.

use super::{Context, acl, permits, searches_all};
use crate::nameserver::removals::{latest_removal, removal, removal_ids};
use crate::storage::metadata::Read;
use crate::storage::metadata::past::{At, FINAL, PastRow, RowKey};
use crate::storage::metadata::records::{self, Point, Removal, Scan, Settings, Stored, Table};
use dfs_core::access::{EXEC, Openers, Privilege, READ, WRITE};
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Ino, Result};
use std::collections::{BTreeSet, HashMap};

/// One check follows at most this many replacements, and then denies.
const SUCCESSORS_MAX: usize = 10_000;

/// The checks of one request.
pub(crate) struct PresentAccess<'a> {
    cx: &'a Context<'a>,
    live: &'a dyn Read,
    /// The other users of the caller's client count too.
    includes_openers: bool,
    /// The results for successors, by permission.
    successors: HashMap<(Ino, u32), bool>,
    /// The inodes on which the results depend.
    pub consulted: BTreeSet<Ino>,
}

/// The newest known state of an inode. A removed one has no links.
struct LastState {
    attr: Attr,
    /// The point at which its ACL is read.
    point: u64,
}

impl<'a> PresentAccess<'a> {
    pub fn new(cx: &'a Context<'a>, live: &'a dyn Read) -> PresentAccess<'a> {
        let (successors, consulted) = Default::default();
        PresentAccess { cx, live, includes_openers: false, successors, consulted }
    }

    /// For a file that any user of the caller's client may have opened.
    pub fn of_openers(cx: &'a Context<'a>, live: &'a dyn Read) -> PresentAccess<'a> {
        PresentAccess { includes_openers: true, ..PresentAccess::new(cx, live) }
    }

    fn is_exempt(&self) -> bool {
        searches_all(self.cx) && self.cx.who.reach.is_whole()
    }

    /// Like [`permits`](Self::permits), at the point of the view with this number.
    pub fn permits_in_view(&mut self, number: u64, ino: Ino, mask: u32) -> Result<bool> {
        Ok(self.is_exempt()
            || self.permits(self.live.point_of_view(number)?.as_ref(), ino, mask)?)
    }

    /// Whether the caller may have `mask` on the state that `ino` had at a point, or else in the
    /// trash. The permissions of that time are not checked here.
    pub fn permits(&mut self, point: Option<&Point>, ino: Ino, mask: u32) -> Result<bool> {
        if mask == 0 || self.is_exempt() || point.is_some_and(Point::is_named) {
            return Ok(true);
        }
        // A client may fetch a file that it can write.
        let mask = if mask == WRITE { READ } else { mask & !WRITE };
        let Some(attr) = self.granting(ino, mask)? else { return Ok(false) };
        // The files of a removed directory can be elsewhere now, or in the trash of other users.
        if attr.nlink > 0 || attr.kind == Kind::Directory && mask == EXEC {
            return self.is_reachable(&attr);
        }
        if self.is_user(attr.uid) && self.is_in_reachable_trash(ino)? {
            return Ok(true);
        }
        match latest_removal(self.live, ino)? {
            Some((_, entry)) if entry.successor == 0 => self.sees(&entry),
            Some((_, entry)) => self.permits_successor(Ino(entry.successor), mask),
            None => Ok(self.is_user(attr.uid) || self.is_undo_without_trash(point)?),
        }
    }

    fn permits_successor(&mut self, mut ino: Ino, mask: u32) -> Result<bool> {
        let mut chain = Vec::new();
        let is_permitted = loop {
            if let Some(known) = self.successors.get(&(ino, mask)) {
                break *known;
            }
            if chain.len() == SUCCESSORS_MAX {
                return Ok(false);
            }
            chain.push(ino);
            let Some(attr) = self.granting(ino, mask)? else { break false };
            if attr.nlink > 0 {
                break self.is_reachable(&attr)?;
            }
            match latest_removal(self.live, ino)? {
                Some((_, entry)) if entry.successor == 0 => break self.sees(&entry)?,
                Some((_, entry)) => ino = Ino(entry.successor),
                None => break self.is_user(attr.uid),
            }
        };
        self.successors.extend(chain.into_iter().map(|ino| ((ino, mask), is_permitted)));
        Ok(is_permitted)
    }

    /// Whether the point precedes a restore by the caller, while no trash records its removals.
    fn is_undo_without_trash(&self, point: Option<&Point>) -> Result<bool> {
        let snapshot = point.and_then(|point| point.snapshot.as_ref());
        if !snapshot.is_some_and(|snapshot| self.is_user(snapshot.creator)) {
            return Ok(false);
        }
        let settings = records::get(self.live, &Table::Settings.key(&[]))?.unwrap_or_default();
        Ok(!Settings::from_bytes(&settings)?.automatic)
    }

    /// Whether the caller is this user, or may act as it.
    fn is_user(&self, uid: u32) -> bool {
        let who = self.cx.who;
        let is_opener = || match &who.openers {
            Openers::Anybody => true,
            Openers::AllButRoot => uid != 0,
            Openers::Among(users) => users.iter().any(|user| user.uid == uid),
        };
        who.uid == uid || who.may(Privilege::Override) || self.includes_openers && is_opener()
    }

    fn sees(&mut self, entry: &Removal) -> Result<bool> {
        Ok((self.is_user(entry.owner) || self.is_user(entry.remover))
            && self.may_search(Ino(entry.dir))?)
    }

    /// Whether any name of an inode was removed from a directory that the caller may search.
    fn is_in_reachable_trash(&mut self, ino: Ino) -> Result<bool> {
        for id in removal_ids(self.live, ino)? {
            if let Some(entry) = removal(self.live, id)?
                && self.may_search(Ino(entry.dir))?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn last_state(&mut self, ino: Ino) -> Result<Option<LastState>> {
        self.consulted.insert(ino);
        if let Some(row) = (At { store: self.live, point: FINAL }).inode(ino)? {
            return Ok(Some(LastState { attr: row.attr, point: FINAL }));
        }
        // Its final rows have left with its entry of the trash.
        let mut newest = None;
        Scan::new(RowKey::Inode(ino).prefix()).each(self.live, |key, value| {
            newest = Some(PastRow::decode(&key, &value)?.point);
            Ok(())
        })?;
        let Some(point) = newest else { return Ok(None) };
        let row = At { store: self.live, point }.inode(ino)?;
        Ok(row.map(|row| LastState { attr: Attr { nlink: 0, ..row.attr }, point }))
    }

    /// The last attributes of an inode, if they grant `mask`.
    fn granting(&mut self, ino: Ino, mask: u32) -> Result<Option<Attr>> {
        let Some(last) = self.last_state(ino)? else { return Ok(None) };
        Ok(self.grants(&last, mask)?.then_some(last.attr))
    }

    /// Ownership is sufficient, because the owner can change the permissions.
    fn grants(&self, LastState { attr, point }: &LastState, mask: u32) -> Result<bool> {
        let (who, at) = (self.cx.who, At { store: self.live, point: *point });
        Ok(who.uid == attr.uid
            || permits(self.cx, &at, attr, mask)?
            || self.includes_openers
                && who.openers.could_open(attr, acl(&at, attr)?.as_ref(), mask))
    }

    /// Whether the caller may search a path to an inode.
    fn is_reachable(&mut self, attr: &Attr) -> Result<bool> {
        if attr.ino == self.cx.who.reach.root || self.may_search(attr.parent)? {
            return Ok(true);
        }
        if attr.kind != Kind::Directory && attr.nlink > 1 {
            let names = self.live.names_of(attr.ino)?;
            for dir in BTreeSet::from_iter(names.into_iter().map(|entry| entry.dir)) {
                if self.may_search(dir)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Whether the caller may search a live or removed directory, and those up to its root.
    fn may_search(&mut self, mut dir: Ino) -> Result<bool> {
        // The root is its own parent, and the states of removed directories can form a cycle.
        let mut visited = BTreeSet::new();
        while dir != Ino(0) && visited.insert(dir) {
            // Nothing that is live or in the trash is below a directory without a known state.
            let Some(last) = self.last_state(dir)? else { return Ok(true) };
            if !self.grants(&last, EXEC)? {
                break;
            }
            if dir == self.cx.who.reach.root {
                return Ok(true);
            }
            dir = last.attr.parent;
        }
        Ok(false)
    }
}
