//! Tests of early creates and of delegations, and helpers for the other early changes.

mod attributes;
mod directory;
mod links;

use super::*;
use crate::clock::ManualClock;
use crate::metadata::plain_attr;
use crate::metadata::tests::{name, promised};
use dfs_core::Seq;
use dfs_proto::v1;
use std::time::Duration;

/// An empty directory delegated at sequence number 1.
pub fn delegated() -> (Metadata, Ino) {
    let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::ZERO)));
    let (stamp, dir) = (metadata.stamp(), Ino(5));
    metadata.store_attr(stamp, &promised(1), plain_attr(dir, Kind::Directory));
    metadata.store_listing(stamp, Seq(1), dir, Listing::new(0, Arc::default()));
    metadata.delegated(stamp, Seq(1), dir);
    (metadata, dir)
}

pub fn make(metadata: &Metadata, dir: Ino, n: u64) -> Option<Attr> {
    metadata.defer(dir, &name(n), |_| Some(plain_attr(Ino(100 + n), Kind::File)))
}

#[test]
fn deferred_names_override_replies_until_the_last_is_confirmed() {
    let (metadata, dir) = delegated();
    let stamp = metadata.stamp();
    let of_server = metadata.attr(dir).unwrap();
    make(&metadata, dir, 1).unwrap();
    make(&metadata, dir, 2).unwrap();
    let both = metadata.attr(dir).unwrap();
    assert_eq!((both.dir_ver, both.size), (of_server.dir_ver + 2, of_server.size + 2));
    assert_eq!(metadata.listing(dir).unwrap().items.len(), 2);
    // Replies from before the server received the creates.
    metadata.store_name(stamp, &promised(9), dir, &name(1), Target::Absent);
    metadata.store_listing(stamp, Seq(9), dir, Listing::new(0, Arc::default()));
    metadata.store_attr(stamp, &promised(9), of_server.clone());
    assert_eq!(metadata.name(dir, &name(1)), Some(Target::Present(Ino(101))));
    let confirm_create = |n: u64, as_of: u64| {
        let mut dir = of_server.clone();
        let names = as_of - 9;
        (dir.dir_ver, dir.attr_ver) = (dir.dir_ver + names, dir.attr_ver + names);
        (dir.size, dir.mode) = (dir.size + names, 0o711);
        let attr = Attr { attr_ver: 2, ..plain_attr(Ino(100 + n), Kind::File) };
        metadata.confirm_create(metadata.stamp(), &promised(as_of), dir, &name(n), attr);
    };
    confirm_create(2, 10);
    assert_eq!(metadata.attr(dir).unwrap(), both, "one is unconfirmed");
    confirm_create(1, 11);
    let now = metadata.attr(dir).unwrap();
    assert_eq!((now.dir_ver, now.mode), (both.dir_ver, 0o711), "as the server says");
    assert_eq!(metadata.listing(dir).unwrap().items.len(), 2);
    metadata.store_name(metadata.stamp(), &promised(10), dir, &name(1), Target::Absent);
    assert_eq!(
        metadata.name(dir, &name(1)),
        Some(Target::Present(Ino(101))),
        "an older reply is ignored"
    );
}

#[test]
fn delegation_that_was_overtaken_by_its_end_does_not_begin() {
    let (metadata, dir) = delegated();
    let stamp = metadata.stamp();
    let items = vec![v1::InvalItem { what: Some(v1::inval_item::What::Undelegate(dir.0)) }];
    metadata.push(&v1::Inval { seq: 7, items });
    metadata.delegated(stamp, Seq(6), dir);
    assert!(!metadata.is_delegated(dir) && make(&metadata, dir, 1).is_none());
    metadata.delegated(stamp, Seq(8), dir);
    assert!(make(&metadata, dir, 1).is_some());
}

#[test]
fn refused_create_drops_the_name_and_directory_attributes() {
    let (metadata, dir) = delegated();
    make(&metadata, dir, 1).unwrap();
    metadata.undo_create(dir, &name(1), Ino(101));
    assert_eq!((metadata.name(dir, &name(1)), metadata.attr(dir)), (None, None));
    assert_eq!(metadata.attr(Ino(101)), None);
}

#[test]
fn directory_with_deferred_names_is_not_evicted() {
    let (metadata, dir) = delegated();
    make(&metadata, dir, 1).unwrap();
    assert!(!metadata.release_promises(100).dirs.contains(&dir));
    assert!(metadata.is_delegated(dir));
}
