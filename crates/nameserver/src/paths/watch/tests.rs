//! A watcher that falls behind.

use super::*;
use crate::nameserver::coherence::changes;
use crate::nameserver::fixture;
use dfs_core::access::Credentials;
use std::time::{Duration, Instant};

fn name(text: impl ToString) -> Name {
    Name::new(text.to_string().as_bytes()).unwrap()
}

async fn until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "the watcher makes no progress");
        tokio::task::yield_now().await;
    }
}

/// The number of listings that a watcher gets which reads nothing while `flood` runs.
async fn listings_after(flood: impl AsyncFnOnce(&changes::Changes)) -> usize {
    let dir = tempfile::tempdir().unwrap();
    let paths = Paths::new(fixture::start(dir.path()).0);
    let user = User { who: Credentials::root(), client: "test".into() };
    let make_dir = async |number: usize| {
        paths.make_dir(&user, &Place::Path(vec![name(number)]), 0o755, false).await.unwrap();
    };
    let mut events = paths.watch(&user, &Place::Path(Vec::new()), true).await.unwrap();
    for number in 1..=QUEUE {
        until(|| events.len() >= number).await;
        make_dir(number).await;
    }
    flood(&paths.server.changes).await;
    make_dir(0).await;
    let (mut listings, mut known) = (0, BTreeSet::new());
    while known.len() <= QUEUE {
        let event = events.recv().await.unwrap().unwrap();
        if event.begins {
            listings += 1;
            known.clear();
        }
        known.extend(event.found.into_iter().map(|(path, _)| path));
    }
    listings
}

#[tokio::test]
async fn regression_changes_elsewhere_do_not_restart_the_listing() {
    let flood = async |all: &changes::Changes| {
        let item = ChangedItems::from([Item::Attr { ino: Ino(1 << 30) }]);
        for _ in 0..20 {
            (0..changes::QUEUE / 2).for_each(|_| all.broadcast(item.clone()));
            until(|| all.is_drained()).await;
        }
    };
    assert_eq!(listings_after(flood).await, 1);
}

#[tokio::test]
async fn ten_times_the_backlog_causes_one_new_listing() {
    let flood = async |all: &changes::Changes| {
        let item = |part: usize| Item::DirNames {
            dir: Ino::ROOT,
            names: (0..1024).map(|number| name(part * 1024 + number)).collect(),
        };
        all.broadcast((0..10 * BACKLOG_MAX / 1024).map(item).collect());
    };
    assert_eq!(listings_after(flood).await, 2);
}
