//! Tests of attributes changed ahead of the server.

use super::*;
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
fn early_setattr_needs_a_delegation() {
    let (metadata, dir) = delegated();
    let file = make(&metadata, dir, 1).unwrap();
    let what = v1::inval_item::What::Undelegate(dir.0);
    let items = vec![v1::InvalItem { what: Some(what) }];
    metadata.push(&v1::Inval { seq: 7, items });
    assert!(metadata.change_early(dir, mode(0o700), at(5), |_| true).is_none());
    assert!(metadata.change_early(file.ino, mode(0o600), at(5), |_| true).is_none());
}

fn chmod(metadata: &Metadata, ino: Ino, bits: u32) -> LocalChange {
    let change = |_: &Attr, _: Option<&Xattrs>| Some(AttrChange { set: mode(bits), xattrs: None });
    metadata.apply_early(ino, at(5), change).unwrap()
}

#[test]
fn early_setattr_of_a_new_file_expects_the_version_of_its_create_and_outlasts_that_reply() {
    for has_commit in [false, true] {
        let (metadata, dir) = delegated();
        let (stamp, file) = (metadata.stamp(), make(&metadata, dir, 1).unwrap());
        if has_commit {
            metadata.begin_first_commit(file.ino);
        }
        let created = Attr { attr_ver: file.attr_ver + u64::from(has_commit), size: 9, ..file };
        assert_eq!(chmod(&metadata, created.ino, 0o600).version, created.attr_ver);
        let parent = metadata.attr(dir).unwrap();
        metadata.confirm_create(stamp, &promised(10), parent, &name(1), created.clone());
        assert_eq!(shown(&metadata, created.ino), (0o600, 0, 9));
        assert_eq!(chmod(&metadata, created.ino, 0o640).version, created.attr_ver + 1);
    }
}

#[test]
fn postponed_file_keeps_its_attributes_when_an_early_setattr_is_cancelled() {
    let (metadata, dir) = delegated();
    let file = make(&metadata, dir, 1).unwrap();
    let change = chmod(&metadata, file.ino, 0o600);
    metadata.still_deferred(file.ino);
    metadata.undo(&change);
    assert_eq!(metadata.attr(file.ino), Some(file));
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
    let after = Attr { attr_ver: version + 1, mode: 0o600, has_xattrs: true, ctime: at(5), ..file };
    assert_eq!(metadata.attr(after.ino).as_ref(), Some(&after));
    assert!(!metadata.release_promises(100).attrs.contains(&after.ino));
    metadata.confirm_set_attr(stamp, &promised(3), after, number);
    assert_eq!(metadata.xattrs(Ino(9)).as_deref(), Some(&all));
    metadata.change_early(Ino(9), mode(0o640), at(6), |_| true).unwrap();
    assert_eq!(metadata.xattrs(Ino(9)), None, "an ACL would be outdated");
}
