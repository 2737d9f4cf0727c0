//! History does not give way while that would free nothing, or to the write of another user.

use super::site::{HOUR, Site, place, user};
use crate::harness::run;
use dfs_core::Code;
use dfs_core::attr::SetAttr;
use dfs_server::gc::Collector;
use dfs_server::paths::RestoreSource;

/// A server with a running collector, and the files a, b and c in its trash.
async fn with_trash() -> Site {
    let site = Site::new().await;
    tokio::spawn(Collector::local(site.server().clone()).run());
    fill_trash(site).await
}

async fn fill_trash(mut site: Site) -> Site {
    for file in ["a", "b", "c"] {
        site.program.put(file, &vec![1; 2 << 20]).await;
        site.program.delete(file, false).await.unwrap();
        site.wait(HOUR);
    }
    site.maintain().await;
    site
}

/// The names in the trash after a write for which there is never room.
async fn trash_after_shortage(site: &Site) -> Vec<u8> {
    site.server().reclaim_until(|| false).await;
    let entries = site.paths.trash(&user(0), &place(""), false).await.unwrap();
    entries.into_iter().flat_map(|trashed| trashed.entry.removal.name).collect()
}

#[test]
fn regression_trash_stays_while_deletion_is_suspended() {
    run(async {
        let site = with_trash().await;
        site.server().history.suspend_deletion("a rollback").await.unwrap();
        assert_eq!(trash_after_shortage(&site).await, b"abc");
    });
}

#[test]
fn regression_space_that_a_backup_holds_is_given_up_only_once() {
    run(async {
        let site = with_trash().await;
        let backup = site.server().snapshot(|_| Ok(())).await.unwrap();
        assert_eq!(trash_after_shortage(&site).await, b"bc");
        drop(backup);
        assert_eq!(trash_after_shortage(&site).await, b"");
    });
}

#[test]
fn regression_no_further_trash_gives_way_before_the_collector_starts() {
    run(async {
        let site = fill_trash(Site::new().await).await;
        assert_eq!(trash_after_shortage(&site).await, b"bc");
    });
}

/// A server with a running collector, on which everybody may write.
async fn shared() -> Site {
    let site = Site::new().await;
    tokio::spawn(Collector::local(site.server().clone()).run());
    let open = SetAttr { mode: Some(0o777), ..SetAttr::default() };
    site.paths.set(&user(0), &place(""), open).await.unwrap();
    site
}

#[test]
fn regression_write_displaces_only_the_history_of_its_user() {
    run(async {
        let site = shared().await;
        for (uid, file) in [(1, "a"), (0, "b"), (1, "theirs"), (0, "own"), (0, "in-snapshot")] {
            site.write(uid, file, &vec![1; 1 << 20]).await.unwrap();
        }
        site.paths.make_dir(&user(0), &place("d"), 0o755, false).await.unwrap();
        site.paths.rename(&user(0), &place("in-snapshot"), &place("d/f"), false).await.unwrap();
        site.snapshot("d", "s").await.unwrap();
        let time = format!("@{}", site.wait(2));
        site.wait(2);
        for (uid, file) in [(1, "theirs"), (0, "own"), (0, "d/f")] {
            site.write(uid, file, b"new").await.unwrap();
        }
        for file in ["a", "b"] {
            site.paths.remove(&user(0), &place(file), false).await.unwrap();
        }
        site.wait(2);
        assert_eq!(trash_after_shortage(&site).await, b"a");
        let old = format!(".snapshots/{time}");
        assert_eq!(
            Vec::from_iter(site.copy(&old).await.unwrap().keys()),
            ["a", "d", "d/f", "theirs"]
        );
        for file in [format!("{old}/a"), format!("{old}/theirs"), "d/.snapshots/s/f".into()] {
            assert_eq!(site.read(0, &place(&file)).await.unwrap().len(), 1 << 20);
        }
        let evicted = site.read(0, &place(&format!("{old}/own"))).await;
        assert_eq!(evicted.unwrap_err().code, Code::NotFound);
        let done = site.restore("", None, RestoreSource::Snapshot(time)).await.unwrap();
        assert_eq!((done.purged, done.skipped), (2, vec![b"own".to_vec()]));
        assert_eq!(site.read(0, &place("own")).await.unwrap(), b"new");
    });
}

#[test]
fn excess_over_the_budget_is_taken_from_the_user_with_most_history() {
    run(async {
        let site = shared().await;
        site.server().timeline.configure(|settings| settings.budget = 11 << 19).await.unwrap();
        for (uid, file, mib) in [(1, "a", 1), (2, "b", 2), (2, "c", 2), (2, "d", 2)] {
            site.write(uid, file, &vec![1; mib << 20]).await.unwrap();
            site.paths.remove(&user(uid), &place(file), false).await.unwrap();
        }
        site.wait(2);
        assert_eq!(trash_after_shortage(&site).await, b"acd");
    });
}

#[test]
fn regression_deletion_larger_than_the_budget_expires_no_history_of_others() {
    run(async {
        let site = shared().await;
        site.server().timeline.configure(|settings| settings.budget = 2 << 20).await.unwrap();
        let mut left = Vec::new();
        for (uid, file, mib) in [(1, "a", 1), (2, "b", 3)] {
            site.wait(2 * HOUR);
            site.write(uid, file, &vec![1; mib << 20]).await.unwrap();
            site.wait(2);
            site.paths.remove(&user(uid), &place(file), false).await.unwrap();
        }
        for _ in 0..2 {
            site.maintain().await;
            let entries = site.paths.trash(&user(0), &place(""), false).await.unwrap();
            left.push(Vec::from_iter(entries.into_iter().flat_map(|it| it.entry.removal.name)));
            site.wait(2 * HOUR);
        }
        assert_eq!(left, [&b"ab"[..], b"a"]);
    });
}
