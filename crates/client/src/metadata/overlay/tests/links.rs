//! Tests of links and renames applied ahead of the server.

use super::*;

const DIR: Ino = Ino(5);
const FILE: Ino = Ino(101);

fn mark(as_of: u64) -> v1::Mark {
    v1::Mark { delegated_dir: true, ..promised(as_of) }
}

/// A directory delegated at sequence number 1, with a locally created file `1`.
fn with_a_file() -> Metadata {
    let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::ZERO)));
    let stamp = metadata.stamp();
    metadata.store_attr(stamp, &promised(1), plain_attr(DIR, Kind::Directory));
    metadata.store_listing(stamp, Seq(1), DIR, Listing::new(0, Arc::default()));
    metadata.delegated(stamp, Seq(1), DIR);
    metadata.defer(DIR, &name(1), |_| Some(plain_attr(FILE, Kind::File))).unwrap();
    metadata
}

fn naming(old: Option<u64>, new: u64) -> LinkOrRename {
    LinkOrRename { dir: DIR, ino: FILE, old: old.map(name), new: name(new) }
}

fn at(seconds: i64) -> Timestamp {
    Timestamp { seconds, ..Timestamp::default() }
}

fn give(metadata: &Metadata, naming: &LinkOrRename, when: i64) -> Option<u64> {
    metadata.name_early(naming, at(when), |_, _| true)
}

/// The server's attributes of the file at this version.
fn file(attr_ver: u64, nlink: u32) -> Attr {
    Attr { attr_ver, nlink, size: 77, ..plain_attr(FILE, Kind::File) }
}

/// The server's attributes of the directory after `changes` namespace changes.
fn dir(changes: u64, size: u64) -> Attr {
    let attr = plain_attr(DIR, Kind::Directory);
    Attr { attr_ver: attr.attr_ver + changes, dir_ver: changes, size, ..attr }
}

fn names(metadata: &Metadata) -> Vec<u64> {
    let there = |n: &u64| metadata.name(DIR, &name(*n)) == Some(Target::Present(FILE));
    (1..5).filter(there).collect()
}

fn nlink(metadata: &Metadata) -> u32 {
    metadata.attr(FILE).unwrap().nlink
}

#[test]
fn early_link_and_unlink_stay_visible_across_older_replies() {
    let metadata = with_a_file();
    let stamp = metadata.stamp();
    let link = naming(None, 2);
    let linked = give(&metadata, &link, 50).unwrap();
    let may = |_: &Attr, _: &Attr| true;
    let removed = metadata.begin_removal(DIR, &name(1), FILE, at(60), true, may).unwrap();
    let shown = |metadata: &Metadata, size| {
        let attr = metadata.attr(FILE).unwrap();
        assert_eq!((attr.nlink, attr.ctime.seconds, attr.size), (1, 60, size));
        assert_eq!(names(metadata), [2]);
        assert_eq!(metadata.listing(DIR).unwrap().items.len(), 1);
    };
    shown(&metadata, 0);
    // The replies to the create, the link and the unlink, in that order.
    metadata.confirm_create(stamp, &mark(10), dir(1, 1), &name(1), file(1, 1));
    shown(&metadata, 77);
    metadata.confirm_link(stamp, &mark(11), &link, dir(2, 2), file(2, 2), linked);
    shown(&metadata, 77);
    let gone = Attr { ctime: at(60), ..file(3, 1) };
    metadata.confirm_removal(stamp, &mark(12), dir(3, 1), &name(1), gone, removed);
    shown(&metadata, 77);
    assert_eq!(metadata.attr(DIR).unwrap().size, 1);
    // Both names have been used, and are free.
    let back = naming(Some(2), 1);
    let number = give(&metadata, &back, 70).unwrap();
    assert!(names(&metadata) == [1] && metadata.is_being_removed(DIR, &name(2)));
    metadata.confirm_link(stamp, &mark(13), &back, dir(4, 1), file(4, 1), number);
    assert!(names(&metadata) == [1] && !metadata.is_being_removed(DIR, &name(2)));
    assert_eq!(nlink(&metadata), 1);
}

#[test]
fn refused_early_rename_drops_both_names_from_the_cache() {
    let metadata = with_a_file();
    metadata.confirm_create(metadata.stamp(), &mark(10), dir(1, 1), &name(1), file(1, 1));
    let naming = naming(Some(1), 2);
    let number = give(&metadata, &naming, 50).unwrap();
    metadata.undo_link(&naming, number);
    for n in [1, 2] {
        assert_eq!(metadata.name(DIR, &name(n)), None);
    }
    assert_eq!((metadata.attr(DIR), metadata.attr(FILE)), (None, None));
    metadata.store_attr(metadata.stamp(), &promised(11), file(1, 1));
    assert_eq!(nlink(&metadata), 1);
}

#[test]
fn file_that_others_may_know_is_linked_by_the_server() {
    let undelegated = |metadata: &Metadata| {
        let what = v1::inval_item::What::Undelegate(DIR.0);
        let items = vec![v1::InvalItem { what: Some(what) }];
        metadata.push(&v1::Inval { seq: 20, items });
        metadata.delegated(metadata.stamp(), Seq(30), DIR);
    };
    let is_named = |before: &dyn Fn(&Metadata)| {
        let metadata = with_a_file();
        metadata.confirm_create(metadata.stamp(), &mark(10), dir(1, 1), &name(1), file(1, 1));
        before(&metadata);
        assert!(metadata.is_delegated(DIR));
        assert!(give(&metadata, &naming(None, 1), 50).is_none(), "the name is taken");
        let linked = give(&metadata, &naming(None, 2), 50).is_some();
        assert!(
            give(&metadata, &naming(Some(1), 3), 60).is_some(),
            "a rename keeps the link count"
        );
        linked
    };
    assert!(!is_named(&undelegated));
    assert!(!is_named(&|metadata| metadata.mark_shared(FILE)));
    assert!(is_named(&|_| {}));
    let metadata = with_a_file();
    assert!(metadata.name_early(&naming(None, 2), at(50), |_, _| false).is_none());
    assert_eq!((names(&metadata), nlink(&metadata)), (vec![1], 1));
}
