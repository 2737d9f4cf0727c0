//! A transaction has the same effect as its changes applied in sequence, or no effect.

use super::content::{bytes, inline};
use super::harness::{KEY, World, name};
use crate::nameserver::op::*;
use crate::nameserver::resolve::{self, Place};
use crate::storage::metadata::Read;
use dfs_core::access::Credentials;
use dfs_core::attr::{Kind, SetAttr};
use dfs_core::{Code, Ino};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn place(path: &str) -> Place {
    Place::of_names(path.split('/')).unwrap()
}

fn store(path: &str, text: &str) -> Change {
    let extents = vec![inline(0, text.as_bytes())];
    let content = Content { size: text.len() as u64, extents, ..Content::default() };
    Change::Store { place: place(path), mode: 0o644, content }
}

/// Runs them with the leases that they need.
fn run(w: &mut World, conditions: &[Condition], changes: &[Change]) -> Result<(), Code> {
    let root = Credentials::root();
    let cx = Context { who: &root, cookie_key: &KEY };
    let (conditions, changes) = (conditions.into(), changes.into());
    let mut transaction =
        Transaction { conditions, changes, leased: Default::default(), recent: Default::default() };
    transaction.leased = transaction.written(&cx, &w.store);
    w.run(&root, &transaction).map(drop)
}

/// The kind, link count, mode and content of every path.
fn tree(w: &World) -> BTreeMap<String, (Kind, u32, u32, Vec<u8>)> {
    let (mut found, mut dirs) = (BTreeMap::new(), vec![(String::new(), Ino::ROOT)]);
    while let Some((above, dir)) = dirs.pop() {
        for entry in w.store.dentries(dir, 0, i64::MAX as u64, usize::MAX).unwrap() {
            let path = format!("{above}/{}", String::from_utf8_lossy(entry.name.as_bytes()));
            let attr = w.attr(entry.ino);
            let content = match attr.kind {
                Kind::File => bytes(w, entry.ino),
                _ => attr.link_target.to_vec(),
            };
            if attr.kind == Kind::Directory {
                dirs.push((path.clone(), entry.ino));
            }
            found.insert(path, (attr.kind, attr.nlink, attr.mode, content));
        }
    }
    found
}

const PATHS: [&str; 8] = ["a", "b", "c", "a/a", "a/b", "b/a", "a/a/a", "b/a/b"];

fn change() -> impl Strategy<Value = Change> {
    (0..8u8, 0..PATHS.len(), 0..PATHS.len(), 0..4u32).prop_map(|(verb, one, other, number)| {
        let (at, to) = (place(PATHS[one]), place(PATHS[other]));
        let mode = 0o700 + number;
        match verb {
            0 | 1 => store(PATHS[one], &"x".repeat(number as usize + 1)),
            2 => Change::MakeDir { place: at, mode },
            3 => Change::MakeLink { place: at, target: b"x".into() },
            4 => Change::Link { file: at, place: to },
            5 => Change::Move { from: at, to, noreplace: number == 0 },
            6 => Change::Remove { place: at },
            _ => {
                let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
                Change::Set { place: at, set }
            }
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn transaction_equals_its_changes_in_sequence(
        before in prop::collection::vec(change(), 0..12),
        changes in prop::collection::vec(change(), 1..12),
    ) {
        let (mut singly, mut at_once) = (World::new(), World::new());
        for change in before {
            let one = std::slice::from_ref(&change);
            prop_assert_eq!(run(&mut singly, &[], one), run(&mut at_once, &[], one));
        }
        let (mut done, mut refused) = (Vec::new(), None);
        for change in changes {
            match run(&mut singly, &[], std::slice::from_ref(&change)) {
                Ok(()) => done.push(change),
                Err(_) => refused = Some(change),
            }
        }
        if let Some(change) = refused {
            match run(&mut singly, &[], std::slice::from_ref(&change)) {
                Ok(()) => done.push(change),
                // It also fails as the last change of the transaction, which then has no effect.
                Err(code) => {
                    let (with_it, old) = ([done.clone(), vec![change]].concat(), tree(&at_once));
                    prop_assert_eq!(run(&mut at_once, &[], &with_it), Err(code));
                    prop_assert_eq!(tree(&at_once), old);
                }
            }
        }
        prop_assert_eq!(run(&mut at_once, &[], &done), Ok(()));
        prop_assert_eq!(tree(&at_once), tree(&singly));
        at_once.check_tree();
    }
}

#[test]
fn failed_condition_is_reported_and_changes_nothing() {
    let mut w = World::new();
    run(&mut w, &[], &[store("a", "old")]).unwrap();
    let version = w.attr(Ino(2)).content_ver;
    let check = |w: &mut World, path: &str, expected| {
        let holds = Condition { place: place("a"), expected: Expected::Present };
        let conditions = [holds, Condition { place: place(path), expected }];
        run(w, &conditions, &[store("a", "new"), store("b", "new")])
    };
    let before = tree(&w);
    for (path, expected) in [
        ("a", Expected::Absent),
        ("a", Expected::Version(version + 1)),
        ("a", Expected::NotAfter(version - 1)),
        ("b", Expected::Present),
        ("b", Expected::Version(0)),
        ("b", Expected::NotAfter(u64::MAX)),
        ("c/d", Expected::Present),
    ] {
        assert_eq!(check(&mut w, path, expected), Err(Code::TxnConflict(1)), "{path} {expected:?}");
        assert_eq!(tree(&w), before);
    }
    assert_eq!(check(&mut w, "a", Expected::Version(version)), Ok(()));
    assert_eq!(check(&mut w, "c/d", Expected::Absent), Ok(()), "not even its directory is there");
    assert_eq!(check(&mut w, "a", Expected::NotAfter(u64::MAX)), Ok(()));
}

#[test]
fn file_is_not_written_without_its_lease() {
    let mut w = World::new();
    run(&mut w, &[], &[store("a", "old")]).unwrap();
    let changes = [store("b", "new"), store("b", "newer"), store("a", "new")];
    let (conditions, changes) = ([].into(), changes.into());
    let transaction =
        Transaction { conditions, changes, leased: Default::default(), recent: Default::default() };
    let root = Credentials::root();
    let cx = Context { who: &root, cookie_key: &KEY };
    let a = resolve::entry(&KEY, &w.store, Ino::ROOT, &name("a")).unwrap().unwrap().ino;
    assert_eq!(transaction.written(&cx, &w.store), [a].into());
    assert_eq!(w.run(&root, &transaction).err(), Some(Code::Fenced));
    assert_eq!(tree(&w).len(), 1);
}
