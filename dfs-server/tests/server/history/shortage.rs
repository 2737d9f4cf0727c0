//! History does not give way while that would free nothing.

use super::site::{HOUR, Site, place, user};
use crate::harness::run;
use dfs_server::gc::Collector;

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
