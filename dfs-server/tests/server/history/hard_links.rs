//! The trash brings back every name of a file.

use super::site::{Site, place, user};
use crate::harness::run;
use dfs_core::attr::SetAttr;
use dfs_server::paths::RestoreSource;
use std::collections::BTreeSet;

/// A world-writable directory `d`, in which a file of user 1 has these names.
async fn linked(names: &[&str]) -> Site {
    let site = Site::new().await;
    let open = SetAttr { mode: Some(0o777), ..SetAttr::default() };
    site.paths.make_dir(&user(0), &place("d"), 0o777, false).await.unwrap();
    for dir in ["", "d"] {
        site.paths.set(&user(0), &place(dir), open).await.unwrap();
    }
    site.write(1, names[0], b"data").await.unwrap();
    for name in &names[1..] {
        site.paths.link(&user(1), &place(names[0]), &place(name)).await.unwrap();
    }
    site
}

/// Restores `d` as a user. Returns the names in it and their link count, which they must share.
async fn restored(site: &Site, uid: u32) -> (String, u32) {
    let done = site.paths.restore(&user(uid), (&place("d"), None), RestoreSource::Trash).await;
    assert!(done.unwrap().skipped.is_empty());
    let all = site.list("d").await.unwrap();
    let mut inodes = BTreeSet::from_iter(all.values().map(|attr| (attr.ino, attr.nlink)));
    assert_eq!(inodes.len(), 1);
    (all.into_keys().collect(), inodes.pop_first().unwrap().1)
}

#[test]
fn regression_every_name_returns_in_any_order_and_at_any_pace() {
    run(async {
        for (age, pause) in [(0, 0), (4, 0), (4, 1), (0, 1)] {
            for order in ["abc", "cba", "bca", "ab", "ba"] {
                if (order, age, pause) == ("ab", 0, 1) {
                    // That is a rename.
                    continue;
                }
                let site = linked(&["d/a", "d/b", "d/c"][..order.len()]).await;
                site.wait(age);
                for name in order.chars() {
                    site.paths.remove(&user(1), &place(&format!("d/{name}")), false).await.unwrap();
                    site.wait(pause);
                }
                let expected = ("abc"[..order.len()].to_owned(), order.len() as u32);
                assert_eq!(restored(&site, 1).await, expected, "{order} {age} {pause}");
            }
        }
    });
}

#[test]
fn regression_names_return_as_links_to_a_survivor_or_to_one_copy() {
    run(async {
        // User 2 may link the file of user 1 only if it is writable.
        for (remover, mode, nlink) in [(1, 0o644, 3), (2, 0o666, 3), (2, 0o644, 2)] {
            let site = linked(&["kept", "d/a", "d/b"]).await;
            let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
            site.paths.set(&user(1), &place("kept"), set).await.unwrap();
            site.paths.remove(&user(remover), &place("d"), true).await.unwrap();
            assert_eq!(restored(&site, remover).await, ("ab".to_owned(), nlink));
        }
    });
}

#[test]
fn temporary_name_of_a_rename_by_link_stays_out_of_the_trash() {
    run(async {
        let site = linked(&["d/temporary", "d/a"]).await;
        site.paths.remove(&user(1), &place("d/temporary"), false).await.unwrap();
        assert!(site.paths.trash(&user(1), &place(""), true).await.unwrap().is_empty());
        site.wait(2);
        site.paths.remove(&user(1), &place("d"), true).await.unwrap();
        assert_eq!(restored(&site, 1).await, ("a".to_owned(), 1));
    });
}
