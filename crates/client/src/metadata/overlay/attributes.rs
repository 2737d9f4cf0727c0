//! Directory attribute changes applied ahead of the server
//! (`docs/internals/design/delegated-directories.md`).

use crate::metadata::cache::Cache;
use crate::metadata::untold::Effect;
use crate::metadata::{Asked, Key, Metadata};
use dfs_core::attr::{Attr, Kind, SetAttr};
use dfs_core::time::Timestamp;
use dfs_core::{Ino, Seq};
use dfs_proto::v1;

impl Metadata {
    /// Changes a directory's attributes ahead of the server, if it is delegated and `may` accepts
    /// the current ones. Returns the change's number. Replies about it are ignored until
    /// [`changed_early`](Self::changed_early) or [`not_changed`](Self::not_changed).
    pub fn change_early(
        &self,
        dir: Ino,
        set: SetAttr,
        at: Timestamp,
        may: impl FnOnce(&Attr) -> bool,
    ) -> Option<u64> {
        self.cache().change_early(dir, set, at, may)
    }

    /// Confirms change `number` with the attributes from the reply.
    pub fn changed_early(&self, asked: Asked, mark: &v1::Mark, attr: Attr, number: u64) {
        self.cache().changed_early(asked, mark, attr, number);
    }

    /// Undoes change `number`, which the server refused.
    pub fn not_changed(&self, dir: Ino, number: u64) {
        let mut cache = self.cache();
        cache.end_change_early(dir, number);
        cache.forget(&Key::Attr(dir));
    }
}

impl Cache {
    fn change_early(
        &mut self,
        dir: Ino,
        set: SetAttr,
        at: Timestamp,
        may: impl FnOnce(&Attr) -> bool,
    ) -> Option<u64> {
        let known = self.is_quiet(dir).then(|| self.attr(dir)).flatten()?;
        if known.kind != Kind::Directory || known.nlink == 0 || !may(known) {
            return None;
        }
        *self.untold.dirs.entry(dir).or_default() += 1;
        Some(self.begin_early_change(dir, Effect { links: 0, set, at }))
    }

    fn changed_early(&mut self, asked: Asked, mark: &v1::Mark, attr: Attr, number: u64) {
        let (as_of, key) = (Seq(mark.as_of), Key::Attr(attr.ino));
        self.end_change_early(attr.ino, number);
        match self.is_deferring(&key) {
            // The local state is newer.
            true => self.changed_here(key, as_of),
            false => self.own_attr(asked, as_of, mark.promised_attr, attr),
        }
    }

    fn end_change_early(&mut self, dir: Ino, number: u64) {
        self.untold.pending.end(dir, number);
        self.end_early_change(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::overlay::tests::{delegated, make};
    use crate::metadata::plain_attr;
    use crate::metadata::tests::{name, promised};
    use dfs_core::attr::SetTime;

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
        let asked = metadata.asked();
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
        metadata.told(asked, &promised(10), of_server(2, 0o755, 40), &name(1), file);
        metadata.changed_early(asked, &promised(11), of_server(3, 0o755, 7), one);
        assert_eq!(shown(&metadata, dir), (0o711, 7, 1));
        metadata.changed_early(asked, &promised(12), of_server(4, 0o711, 7), two);
        assert_eq!(shown(&metadata, dir), (0o711, 7, 1));
        assert!(make(&metadata, dir, 2).is_some());
    }

    #[test]
    fn refused_early_setattr_drops_the_cached_attributes() {
        let (metadata, dir) = delegated();
        assert!(metadata.change_early(dir, mode(0o700), at(5), |_| false).is_none());
        let number = metadata.change_early(dir, mode(0o700), at(5), |_| true).unwrap();
        metadata.not_changed(dir, number);
        assert_eq!(metadata.attr(dir), None);
        metadata.store_attr(metadata.asked(), &promised(9), plain_attr(dir, Kind::Directory));
        assert!(make(&metadata, dir, 1).is_some());
    }

    #[test]
    fn early_setattr_applies_only_to_delegated_directories() {
        let (metadata, dir) = delegated();
        let file = make(&metadata, dir, 1).unwrap();
        assert!(metadata.change_early(file.ino, mode(0o600), at(5), |_| true).is_none());
        let what = v1::inval_item::What::Undelegate(dir.0);
        let items = vec![v1::InvalItem { what: Some(what) }];
        metadata.push(&v1::Inval { seq: 7, items });
        assert!(metadata.change_early(dir, mode(0o700), at(5), |_| true).is_none());
    }
}
