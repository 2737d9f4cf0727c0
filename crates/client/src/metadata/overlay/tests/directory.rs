//! Tests of directories created ahead of the server.

use super::*;
use crate::metadata::Stale;

/// Creates a directory and a file in it.
fn make_with_a_file(metadata: &Metadata, dir: Ino) -> Attr {
    let made = |_: &Attr| Some(plain_attr(Ino(200), Kind::Directory));
    let made = metadata.defer(dir, &name(9), made).unwrap();
    assert!(make(metadata, made.ino, 1).is_some(), "it is delegated immediately");
    made
}

fn confirm_mkdir(metadata: &Metadata, dir: Ino, made: &Attr, mark: v1::Mark) -> Stale {
    let attr = plain_attr(dir, Kind::Directory);
    let attr = Attr { attr_ver: 2, dir_ver: 1, nlink: 2, size: 1, ..attr };
    metadata.confirm_mkdir(metadata.stamp(), &mark, attr, &name(9), made.clone())
}

#[test]
fn early_directory_stays_delegated_with_its_entries() {
    let (metadata, dir) = delegated();
    let links = metadata.attr(dir).unwrap().nlink;
    let made = make_with_a_file(&metadata, dir);
    assert_eq!(metadata.attr(dir).unwrap().nlink, links + 1);
    let mark = v1::Mark { delegated_made: true, ..promised(10) };
    assert!(confirm_mkdir(&metadata, dir, &made, mark).is_empty());
    assert!(metadata.is_delegated(made.ino) && metadata.is_delegated(dir));
    assert_eq!(metadata.listing(made.ino).unwrap().items.len(), 1);
    assert_eq!(metadata.attr(made.ino).unwrap().size, 1);
    assert_eq!(metadata.name(dir, &name(9)), Some(Target::Present(made.ino)));
}

#[test]
fn early_directory_without_a_delegation_is_dropped_from_the_cache() {
    let (metadata, dir) = delegated();
    let made = make_with_a_file(&metadata, dir);
    let ttl = Duration::from_secs(60);
    assert!(metadata.share_attr(made.ino, ttl).is_some());
    assert!(metadata.share_name(made.ino, &name(5), Target::Absent, ttl));
    let stale = confirm_mkdir(&metadata, dir, &made, promised(10));
    assert_eq!((stale.attrs.len(), stale.entries.len()), (1, 1), "the kernel forgets it, too");
    assert!(!metadata.is_delegated(made.ino) && make(&metadata, made.ino, 2).is_none());
    assert_eq!((metadata.attr(made.ino), metadata.name(made.ino, &name(5))), (None, None));
    // The create inside it is confirmed later.
    let attr = Attr { attr_ver: 2, dir_ver: 1, size: 1, ..made };
    let file = plain_attr(Ino(101), Kind::File);
    metadata.confirm_create(metadata.stamp(), &promised(11), attr, &name(1), file);
    assert_eq!(metadata.attr(Ino(101)).unwrap().ino, Ino(101));
}

#[test]
fn directory_that_was_refused_is_not_known() {
    let (metadata, dir) = delegated();
    let made = make_with_a_file(&metadata, dir);
    metadata.undo_mkdir(dir, &name(9), made.ino);
    assert_eq!((metadata.name(dir, &name(9)), metadata.attr(made.ino)), (None, None));
    assert!(!metadata.is_delegated(made.ino));
}
