//! The cache at ten times its capacity.

use super::super::long_listing::LONG;
use super::super::names::PRUNED_MIN;
use super::super::tests::{name, promised};
use super::super::{Edit, Item, Key, Listing, Metadata, NameChange, Target, plain_attr};
use super::*;
use crate::clock::ManualClock;
use dfs_core::Seq;
use dfs_core::attr::{Attr, Kind};
use dfs_proto::v1::{self, inval_item::What};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Room for about 1,000 files.
const SMALL: u64 = 512 << 10;
const LARGE: u64 = 1 << 30;
const DIR: Ino = Ino(5);
const TTL: Duration = Duration::from_secs(10);

fn cache_of(bytes: u64) -> Metadata {
    let metadata = Metadata::new(Arc::new(ManualClock::new(Duration::from_secs(100))));
    metadata.set_size_limit(bytes);
    metadata
}

/// Runs the batches that the cache requests, and confirms them.
fn evict(metadata: &Metadata) {
    drop(metadata.cache());
    while std::pin::pin!(metadata.eviction_needed.notified()).enable() {
        let released = metadata.release_promises(0);
        metadata.release_confirmed(&released.attrs, &released.dirs);
    }
}

fn listing(inos: Range<u64>) -> Listing {
    let item = |n| Item { name: name(n), ino: Ino(n), kind: Kind::File, cookie: 256 + n };
    Listing::new(0, Arc::new(inos.map(item).collect()))
}

/// Receives the listing of a subdirectory of the root, while evictions run.
fn list(metadata: &Metadata, dir: Ino, inos: Range<u64>) {
    let stamp = metadata.stamp();
    let attr = Attr { parent: Ino::ROOT, ..plain_attr(dir, Kind::Directory) };
    metadata.store_attr(stamp, &promised(1), attr);
    for n in inos.clone() {
        metadata.store_attr(stamp, &promised(1), plain_attr(Ino(n), Kind::File));
        metadata.store_name(stamp, &promised(1), dir, &name(n), Target::Present(Ino(n)));
        evict(metadata);
    }
    metadata.store_listing(stamp, Seq(1), dir, listing(inos));
    evict(metadata);
}

fn files_of(dir: u64) -> Range<u64> {
    1000 * dir..1000 * dir + 50
}

/// Lists 10,000 files.
fn walk(metadata: &Metadata, mut after_each: impl FnMut(u64)) {
    for dir in 100..300 {
        list(metadata, Ino(dir), files_of(dir));
        after_each(dir);
    }
}

fn is_complete(metadata: &Metadata, dir: Ino, mut inos: Range<u64>) -> bool {
    metadata.listing(dir).is_some() && inos.all(|ino| metadata.attr(Ino(ino)).is_some())
}

#[test]
fn full_cache_takes_every_new_listing_and_keeps_its_ancestors() {
    let metadata = cache_of(SMALL);
    list(&metadata, Ino::ROOT, 10..20);
    assert!(!metadata.usage().is_too_small);
    for _ in 0..2 {
        walk(&metadata, |dir| {
            assert!(is_complete(&metadata, Ino(dir), files_of(dir)), "{dir}");
            assert!(metadata.usage().used_bytes <= SMALL);
        });
    }
    assert!(is_complete(&metadata, Ino::ROOT, 10..20));
    for dir in (100..300).filter(|dir| metadata.listing(Ino(*dir)).is_some()) {
        assert!(is_complete(&metadata, Ino(dir), files_of(dir)), "{dir} has lost attributes");
    }
    let usage = metadata.usage();
    assert!(usage.is_too_small && !usage.is_limited_by_server && usage.inodes > 800, "{usage:?}");
}

#[test]
fn cache_stays_below_the_limit_of_the_server() {
    let metadata = cache_of(LARGE);
    metadata.set_promises_max(1000);
    walk(&metadata, |_| assert!(metadata.cache().size().promises < 1000));
    let usage = metadata.usage();
    assert!(usage.is_limited_by_server && !usage.is_too_small, "{usage:?}");
    let released = metadata.release_promises(300);
    assert!((300..360).contains(&(released.attrs.len() + released.dirs.len())));
}

#[test]
fn longest_listing_enters_a_full_cache_at_the_first_attempt() {
    let metadata = cache_of(SMALL);
    walk(&metadata, drop);
    let longest = metadata.listing_max() as u64;
    list(&metadata, DIR, 1000..1000 + longest);
    assert!(is_complete(&metadata, DIR, 1000..1000 + longest));
    assert!(!(0..1000).any(|_| metadata.begin_siblings(DIR, longest + 1)));
    assert!((0..1000).any(|_| metadata.begin_siblings(DIR, longest)));
}

#[test]
fn regression_prefetched_entries_fit_although_they_are_large() {
    let (metadata, target) = (cache_of(SMALL), vec![b'x'; 4000]);
    for ino in (1000..1010).map(Ino) {
        let attr = Attr { link_target: target.clone(), ..plain_attr(ino, Kind::Symlink) };
        metadata.store_attr(metadata.stamp(), &promised(1), attr);
    }
    let bytes = metadata.prefetch_max() * target.len() as u64;
    assert!((SMALL / 8..=SMALL / 4).contains(&bytes), "{bytes}");
}

#[test]
fn directory_larger_than_the_cache_leaves_room_for_attributes() {
    let metadata = cache_of(SMALL);
    for n in 1000..11_000 {
        let stamp = metadata.stamp();
        metadata.store_attr(stamp, &promised(1), plain_attr(Ino(n), Kind::File));
        metadata.store_name(stamp, &promised(1), DIR, &name(n), Target::Present(Ino(n)));
        evict(&metadata);
        let usage = metadata.usage();
        assert!(usage.used_bytes <= SMALL && usage.inodes >= 500.min(n - 1000), "{usage:?}");
    }
}

#[test]
fn directory_with_pending_changes_stays_and_gives_up_attributes() {
    let metadata = cache_of(LARGE);
    list(&metadata, DIR, 1000..2300);
    metadata.cache().unconfirmed.dirs.insert(DIR, 1);
    metadata.set_size_limit(SMALL);
    evict(&metadata);
    assert!(metadata.usage().used_bytes <= SMALL && metadata.listing(DIR).is_some());
}

#[test]
fn extended_attributes_count_towards_the_size() {
    let metadata = cache_of(SMALL);
    for n in 10..90 {
        let xattrs = Arc::new(vec![(b"user.a".to_vec(), vec![0; 65_536])]);
        metadata.store_xattrs(
            metadata.stamp(),
            &promised(1),
            plain_attr(Ino(n), Kind::File),
            xattrs,
        );
        evict(&metadata);
    }
    assert_eq!(metadata.usage().inodes, 7);
}

#[test]
fn long_listing_is_cached_until_it_loses_many_attributes() {
    let (metadata, inos) = (cache_of(LARGE), 1000..1000 + LONG as u64);
    let forget = |inos: Range<u64>| inos.for_each(|n| metadata.forget(&[Key::Attr(Ino(n))]));
    metadata.store_listing(metadata.stamp(), Seq(1), DIR, listing(inos.clone()));
    assert!(metadata.listing(DIR).is_some(), "it came without attributes");
    list(&metadata, DIR, inos);
    forget(1000..1100);
    assert!(metadata.listing(DIR).is_some(), "few attributes are missing");
    forget(1100..2500);
    assert!(metadata.listing(DIR).is_none());
}

/// Applies the reply to the creation or removal of file `n`, which moved `DIR` to `dir_ver`.
fn change(metadata: &Metadata, dir_ver: u64, n: u64, exists: bool) {
    let (stamp, mark, name) = (metadata.stamp(), promised(dir_ver + 1), &name(n));
    metadata.own_attr(
        stamp,
        &mark,
        Attr { nlink: exists.into(), ..plain_attr(Ino(n), Kind::File) },
    );
    let (target, edit) = match exists {
        true => (Target::Present(Ino(n)), Edit::Added(name.clone(), Ino(n), Kind::File)),
        false => (Target::Absent, Edit::Removed(name.clone())),
    };
    let dir = Attr { dir_ver, attr_ver: dir_ver + 1, ..plain_attr(DIR, Kind::Directory) };
    metadata.own_name(
        stamp,
        &mark,
        NameChange { dir, name, target: Some(target), edit: Some(edit) },
    );
    evict(metadata);
}

#[test]
fn temporary_files_do_not_accumulate() {
    let metadata = cache_of(LARGE);
    list(&metadata, DIR, 10..12);
    for n in 0..10 * REMOVED_MAX as u64 {
        change(&metadata, 2 * n + 1, 100 + n, true);
        change(&metadata, 2 * n + 2, 100 + n, false);
    }
    assert!(is_complete(&metadata, DIR, 10..12));
    assert!(metadata.usage().inodes <= REMOVED_MAX as u64 + 3);
    assert!(metadata.cache().dirs.peek(&DIR).unwrap().names.len() <= PRUNED_MIN);
}

#[test]
fn regression_removal_in_a_large_directory_keeps_absent_names_known() {
    let metadata = cache_of(LARGE);
    list(&metadata, DIR, 1000..6000);
    change(&metadata, 1, 1000, false);
    assert_eq!(metadata.name(DIR, &name(7)), Some(Target::Absent));
    change(&metadata, 3, 1001, false);
    assert_eq!(metadata.name(DIR, &name(7)), None, "another change came in between");
}

#[test]
fn regression_cached_inode_keeps_its_location() {
    let metadata = cache_of(LARGE);
    list(&metadata, DIR, 10..11);
    (100..70_000).for_each(|n| metadata.record_location(Ino(6), &name(n), Target::Present(Ino(n))));
    assert_eq!(metadata.last_place(Ino(10)), Some((DIR, name(10))));
}

#[test]
fn regression_invalidation_waits_for_the_kernel_to_drop_evicted_entries() {
    let metadata = cache_of(LARGE);
    list(&metadata, DIR, 10..11);
    assert!(metadata.share_name(DIR, &name(10), Target::Present(Ino(10)), TTL));
    metadata.share_attr(Ino(10), TTL).unwrap();
    let released = metadata.release_promises(3);
    assert!(released.stale.entries[0].lapsed, "working directories and mounts stay attached");
    let names = v1::DirNames { ino: DIR.0, names: vec![name(10).as_bytes().to_vec().into()] };
    let pushes = [What::Attr(10), What::DirNames(names), What::DirAll(DIR.0)]
        .map(|what| v1::Inval { seq: 2, items: vec![v1::InvalItem { what: Some(what) }] });
    assert!(pushes.iter().all(|push| !metadata.push(push).is_empty()));
    assert!(!metadata.push_all(3).is_empty());
    metadata.release_confirmed(&released.attrs, &released.dirs);
    assert!(pushes.iter().all(|push| metadata.push(push).is_empty()));
}

#[test]
fn dropped_cache_is_freed_except_for_its_latest_names() {
    let metadata = cache_of(SMALL);
    walk(&metadata, drop);
    assert!(metadata.share_name(Ino(299), &name(299_000), Target::Present(Ino(299_000)), TTL));
    metadata.drop_all(BootTime::default());
    evict(&metadata);
    assert!(metadata.cache().before.as_ref().unwrap().0.len() < 300);
    assert!(metadata.reported_name(Ino(299), &name(299_000)).is_some());
}
