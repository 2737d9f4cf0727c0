//! Attributes and extended attributes changed ahead of the server
//! (`docs/internals/design/delegated-directories.md`).

use super::LocalChange;
use crate::metadata::cache::Cache;
use crate::metadata::unconfirmed::Effect;
use crate::metadata::{Metadata, Xattrs};
use dfs_core::Ino;
use dfs_core::attr::{Attr, Kind, SetAttr};
use dfs_core::time::Timestamp;
use std::sync::Arc;

/// The local effect of a change of attributes.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct AttrChange {
    /// Without a size.
    pub(crate) set: SetAttr,
    /// All extended attributes after the change, if it affects them.
    pub(crate) xattrs: Option<Xattrs>,
}

impl Metadata {
    /// Changes an inode's attributes ahead of the server, if no other client can observe them.
    /// `change` gets the attributes and, if they are known, the extended attributes.
    pub(crate) fn apply_early(
        &self,
        ino: Ino,
        at: Timestamp,
        change: impl FnOnce(&Attr, Option<&Xattrs>) -> Option<AttrChange>,
    ) -> Option<LocalChange> {
        self.cache().apply_early(ino, at, change)
    }
}

impl Cache {
    fn apply_early(
        &mut self,
        ino: Ino,
        at: Timestamp,
        change: impl FnOnce(&Attr, Option<&Xattrs>) -> Option<AttrChange>,
    ) -> Option<LocalChange> {
        let attr = self.attr(ino).filter(|attr| attr.nlink > 0)?.clone();
        let is_possible = match attr.kind {
            Kind::Directory => self.is_quiet(ino),
            _ => self.is_exclusive(ino) && !self.unconfirmed.files.contains_key(&ino),
        };
        if !is_possible {
            return None;
        }
        let known = if attr.has_xattrs { self.xattrs(ino) } else { Some(Arc::default()) };
        let AttrChange { set, xattrs } = change(&attr, known.as_deref())?;
        let has_xattrs = xattrs.as_ref().map(|all| !all.is_empty());
        if let Some(all) = xattrs {
            self.nodes.get_mut(&ino)?.xattrs = Some(Arc::new(all));
        } else if attr.has_xattrs && !(SetAttr { atime: None, mtime: None, ..set }).is_empty() {
            // The server adapts the ACL to the mode, and may remove file capabilities.
            self.nodes.get_mut(&ino)?.xattrs = None;
        }
        *self.unconfirmed.dirs.entry(ino).or_default() += 1;
        let number = self.begin_early_change(ino, Effect { links: 0, set, has_xattrs, at });
        Some(LocalChange::of(ino, attr.own_version(), number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::overlay::tests::{delegated, make};
    use crate::metadata::plain_attr;
    use crate::metadata::tests::{name, promised};
    use dfs_core::Seq;
    use dfs_core::attr::SetTime;
    use dfs_proto::v1;

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, ..Timestamp::default() }
    }

    fn mode(mode: u32) -> SetAttr {
        SetAttr { mode: Some(mode), ..SetAttr::default() }
    }

    fn shown(metadata: &Metadata, dir: Ino) -> (u32, i64, u64) {
        let attr = metadata.attr(dir).unwrap();
        (attr.mode, attr.mtime.seconds, attr.size)
    }

    #[test]
    fn early_setattr_stays_visible_across_older_replies() {
        let (metadata, dir) = delegated();
        let stamp = metadata.stamp();
        make(&metadata, dir, 1).unwrap();
        let old = SetAttr { mtime: Some(SetTime::To(at(7))), ..SetAttr::default() };
        let one = metadata.change_early(dir, old, at(50), |_| true).unwrap();
        let two = metadata.change_early(dir, mode(0o711), at(60), |_| true).unwrap();
        assert_eq!(shown(&metadata, dir), (0o711, 7, 1));
        assert!(make(&metadata, dir, 2).is_none(), "it could overtake them");
        let of_server = |attr_ver, mode, mtime| {
            let attr = plain_attr(dir, Kind::Directory);
            Attr { attr_ver, mode, mtime: at(mtime), size: 1, ..attr }
        };
        let file = plain_attr(Ino(101), Kind::File);
        metadata.confirm_create(stamp, &promised(10), of_server(2, 0o755, 40), &name(1), file);
        metadata.confirm_set_attr(stamp, &promised(11), of_server(3, 0o755, 7), one);
        assert_eq!(shown(&metadata, dir), (0o711, 7, 1));
        metadata.confirm_set_attr(stamp, &promised(12), of_server(4, 0o711, 7), two);
        assert_eq!(shown(&metadata, dir), (0o711, 7, 1));
        assert!(make(&metadata, dir, 2).is_some());
    }

    #[test]
    fn refused_early_setattr_drops_the_cached_attributes() {
        let (metadata, dir) = delegated();
        assert!(metadata.change_early(dir, mode(0o700), at(5), |_| false).is_none());
        let number = metadata.change_early(dir, mode(0o700), at(5), |_| true).unwrap();
        metadata.undo_set_attr(dir, number);
        assert_eq!(metadata.attr(dir), None);
        metadata.store_attr(metadata.stamp(), &promised(9), plain_attr(dir, Kind::Directory));
        assert!(make(&metadata, dir, 1).is_some());
    }

    #[test]
    fn early_setattr_needs_a_delegation_and_a_confirmed_create() {
        let (metadata, dir) = delegated();
        let file = make(&metadata, dir, 1).unwrap();
        assert!(metadata.change_early(file.ino, mode(0o600), at(5), |_| true).is_none());
        let what = v1::inval_item::What::Undelegate(dir.0);
        let items = vec![v1::InvalItem { what: Some(what) }];
        metadata.push(&v1::Inval { seq: 7, items });
        assert!(metadata.change_early(dir, mode(0o700), at(5), |_| true).is_none());
    }

    #[test]
    fn file_with_an_early_change_keeps_its_promise_and_its_extended_attributes() {
        let (metadata, _) = delegated();
        let (stamp, file) = (metadata.stamp(), plain_attr(Ino(9), Kind::File));
        metadata.store_attr(stamp, &promised(1), file.clone());
        let all = vec![(b"user.a".to_vec(), b"1".to_vec())];
        let change = |_: &Attr, _: Option<&Xattrs>| {
            Some(AttrChange { set: mode(0o600), xattrs: Some(all.clone()) })
        };
        assert!(metadata.apply_early(file.ino, at(5), change).is_none(), "it is not delegated");
        metadata.delegations_granted(stamp, Seq(2), &[file.ino], &[file.ino]);
        let LocalChange { number, version, .. } =
            metadata.apply_early(file.ino, at(5), change).unwrap();
        assert_eq!(version, file.attr_ver);
        let after =
            Attr { attr_ver: version + 1, mode: 0o600, has_xattrs: true, ctime: at(5), ..file };
        assert_eq!(metadata.attr(after.ino).as_ref(), Some(&after));
        assert!(!metadata.release_promises(100).attrs.contains(&after.ino));
        metadata.confirm_set_attr(stamp, &promised(3), after, number);
        assert_eq!(metadata.xattrs(Ino(9)).as_deref(), Some(&all));
        metadata.change_early(Ino(9), mode(0o640), at(6), |_| true).unwrap();
        assert_eq!(metadata.xattrs(Ino(9)), None, "an ACL would be outdated");
    }
}
