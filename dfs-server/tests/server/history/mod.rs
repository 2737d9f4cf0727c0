//! Snapshots, automatic history and the trash over time, and who may read them.

mod hard_links;
mod model;
mod oversized;
mod permissions;
mod present;
mod shared_directories;
mod shortage;
mod site;
mod users_model;

use crate::harness::run;
use dfs_core::Code;
use dfs_core::attr::SetAttr;
use dfs_core::quota::Account;
use dfs_server::paths::RestoreSource;
use dfs_server::storage::metadata::records::Scan;
use site::{DAY, HOUR, Site, place, user};

fn records(site: &Site) -> usize {
    Scan::all().page(&*site.server().store, 100_000).unwrap().len()
}

fn snapshot_names(site: &Site) -> Vec<String> {
    site.server().catalog.tables().snapshots().map(|(.., snapshot)| snapshot.name.clone()).collect()
}

#[test]
fn snapshot_writes_one_record_for_any_tree() {
    run(async {
        let mut site = Site::new().await;
        for (dir, files) in [("small", 1), ("large", 200)] {
            site.program.make_dir(dir).await;
            for n in 0..files {
                site.program.put(&format!("{dir}/{n}"), b"data").await;
            }
            let before = records(&site);
            site.snapshot(dir, "s").await.unwrap();
            assert_eq!(records(&site), before + 1);
        }
    });
}

#[test]
fn snapshot_of_a_directory_retains_nothing_outside_it() {
    run(async {
        let mut site = Site::new().await;
        site.server().timeline.configure(|settings| settings.automatic = false).await.unwrap();
        site.program.make_dir("kept").await;
        for file in ["kept/f", "outside"] {
            site.program.put(file, &vec![1; 1 << 20]).await;
        }
        site.snapshot("kept", "s").await.unwrap();
        for file in ["kept/f", "outside"] {
            site.program.put(file, b"").await;
        }
        site.maintain().await;
        assert_eq!(site.server().timeline.expendable() >> 20, 1);
        assert_eq!(site.program.get("kept/.snapshots/s/f", None).await.unwrap().len(), 1 << 20);
    });
}

#[test]
fn points_are_thinned_with_age() {
    run(async {
        let mut site = Site::new().await;
        let mut times = Vec::new();
        for n in 0..150 {
            site.program.put("f", &[n]).await;
            times.push(site.wait(1));
            site.wait(599);
            site.maintain().await;
        }
        let points = site.server().catalog.tables().automatic().count();
        assert!((24..=34).contains(&points), "{points} points after 25 hours");
        let mut read = async |n: usize| {
            site.program.get(&format!(".snapshots/@{}/f", times[n]), None).await.map(|data| data[0])
        };
        assert_eq!(read(148).await, Ok(148));
        assert!((54..=60).contains(&read(60).await.unwrap()), "at most an hour earlier");
        site.maintain().await;
        site.wait(9 * DAY);
        site.maintain().await;
        let old = site.program.get(&format!(".snapshots/@{}/f", times[60]), None).await;
        assert_eq!(old.unwrap_err().code, Code::NotFound);
        assert_eq!(site.server().timeline.expendable(), 0);
    });
}

#[test]
fn trash_expires_and_snapshots_do_not() {
    run(async {
        let mut site = Site::new().await;
        site.program.put("kept", b"kept").await;
        site.snapshot("", "s").await.unwrap();
        for file in ["kept", "early", "late"] {
            site.program.put(file, file.as_bytes()).await;
            site.program.delete(file, false).await.unwrap();
            site.wait(3 * DAY - HOUR);
            site.maintain().await;
        }
        let expired = site.restore("kept", None, RestoreSource::Trash).await;
        assert_eq!(expired.unwrap_err().code, Code::NotFound);
        site.restore("early", None, RestoreSource::Trash).await.unwrap();
        assert_eq!(site.program.get("early", None).await.unwrap(), b"early");
        site.wait(400 * DAY);
        site.maintain().await;
        assert_eq!(site.server().catalog.tables().totals.trash, 0);
        assert_eq!(site.program.get(".snapshots/s/kept", None).await.unwrap(), b"kept");
    });
}

#[test]
fn budget_drops_the_oldest_history_but_not_that_of_the_last_hour() {
    run(async {
        let mut site = Site::new().await;
        site.server().timeline.configure(|settings| settings.budget = 5 << 19).await.unwrap();
        // Ten times the budget.
        let names = Vec::from_iter(b'a'..=b'y');
        for file in names.chunks(1).flat_map(str::from_utf8) {
            site.program.put(file, &vec![1; 1 << 20]).await;
            site.program.delete(file, false).await.unwrap();
            site.wait(2);
        }
        let mut left = Vec::new();
        for _ in 0..2 {
            site.maintain().await;
            let entries = site.paths.trash(&user(0), &place(""), false).await.unwrap();
            left.push(Vec::from_iter(
                entries.into_iter().flat_map(|trashed| trashed.entry.removal.name),
            ));
            site.wait(2 * HOUR);
        }
        assert_eq!(left, [&names[..], b"xy"]);
    });
}

#[test]
fn schedule_keeps_its_counts_across_restarts_and_spares_named_snapshots() {
    run(async {
        let mut site = Site::new().await;
        site.snapshot("", "hourly-by-hand").await.unwrap();
        site.paths.schedule((&user(0), true), &place(""), [3, 2, 0, 0]).await.unwrap();
        for half_hour in 0..100 {
            site.program.put("f", &[half_hour]).await;
            site.maintain().await;
            site.wait(HOUR / 2);
            if half_hour == 50 {
                site = site.restart().await;
            }
        }
        let mut held = Vec::new();
        for name in &snapshot_names(&site)[1..] {
            let data = site.program.get(&format!(".snapshots/{name}/f"), None).await.unwrap();
            held.push((name.split('-').next().unwrap().to_owned(), data[0]));
        }
        held.sort();
        let expected =
            [("daily", 48), ("daily", 96), ("hourly", 94), ("hourly", 96), ("hourly", 98)];
        assert_eq!(held, expected.map(|(period, data)| (period.to_owned(), data)));
        assert_eq!(snapshot_names(&site)[0], "hourly-by-hand");
    });
}

#[test]
fn purge_does_not_show_the_later_content_of_a_snapshot_at_earlier_times() {
    run(async {
        let mut site = Site::new().await;
        let mut times = Vec::new();
        for data in [b"first", b"taken", b"later"] {
            site.program.put("f", data).await;
            if data == b"taken" {
                site.snapshot("", "s").await.unwrap();
            }
            times.push(format!(".snapshots/@{}/f", site.wait(2)));
            site.wait(2);
        }
        site.program.delete("f", false).await.unwrap();
        site.paths.purge_trash(&user(0), &place("f")).await.unwrap();
        assert_eq!(site.program.get(".snapshots/s/f", None).await.unwrap(), b"taken");
        assert_eq!(site.program.get(&times[0], None).await.unwrap(), b"first");
        assert_eq!(site.program.get(&times[2], None).await.unwrap_err().code, Code::NotFound);
    });
}

#[test]
fn steps_of_the_clock_neither_expire_nor_misdate_history() {
    run(async {
        let mut site = Site::new().await;
        site.program.put("removed", b"kept").await;
        site.program.delete("removed", false).await.unwrap();
        site.set_clock_error(400 * DAY as i64);
        site.program.put("f", b"ahead").await;
        site.maintain().await;
        site.set_clock_error(0);
        let mut times = Vec::new();
        for data in [b"1", b"2", b"3"] {
            site.wait(2);
            site.program.put("f", data).await;
            times.push((site.wait(2), data));
        }
        site = site.restart().await;
        site.maintain().await;
        for (time, data) in times {
            assert_eq!(
                site.program.get(&format!(".snapshots/@{time}/f"), None).await.unwrap(),
                data
            );
        }
        site.restore("removed", None, RestoreSource::Trash).await.unwrap();
        site.set_clock_error(400 * DAY as i64);
        site.program.delete("f", false).await.unwrap();
        site.set_clock_error(0);
        site.wait(8 * DAY);
        site.maintain().await;
        assert_eq!(site.server().catalog.tables().totals.trash, 0, "its date is in the future");
    });
}

#[test]
fn limit_on_snapshots_counts_only_their_own_data_and_admits_a_restore() {
    run(async {
        let site = Site::new().await;
        let (root, home) = (user(0), place("home"));
        site.paths.make_dir(&root, &home, 0o755, false).await.unwrap();
        site.paths.set(&root, &home, SetAttr { uid: Some(1), ..SetAttr::default() }).await.unwrap();
        let quota = site.paths.set_quota(&root, Account::User(1), |it| it.bytes = Some(500_000));
        quota.await.unwrap();
        site.server()
            .timeline
            .configure(|settings| settings.limits_snapshots = true)
            .await
            .unwrap();
        let take = async |name| site.paths.create_snapshot((&user(1), false), &home, name).await;
        for (name, byte) in [("a", 1), ("b", 2), ("c", 3)] {
            site.write(0, "outside", &vec![byte; 900_000]).await.unwrap();
            site.write(1, "home/f", &vec![byte; 200_000]).await.unwrap();
            take(name).await.unwrap();
        }
        take("unchanged").await.unwrap();
        site.paths.remove(&root, &place("home/f"), false).await.unwrap();
        assert_eq!(take("d").await.unwrap_err().code, Code::QuotaExceeded);
        site.snapshot("home", "of-the-administrator").await.unwrap();
        let source = RestoreSource::Snapshot("a".into());
        let restored = site.paths.restore(&user(1), (&home, None), source).await.unwrap();
        assert!(restored.undo_snapshot.is_some());
        site.paths.delete_snapshot((&user(1), false), &home, "b").await.unwrap();
        take("d").await.unwrap();
    });
}

#[test]
fn removed_directory_returns_with_its_quota_until_history_ends() {
    run(async {
        let (site, root, dir) = (Site::new().await, user(0), place("d"));
        let account =
            Account::Directory(site.paths.make_dir(&root, &dir, 0o755, false).await.unwrap().ino);
        site.paths.set_quota(&root, account, |it| it.inodes = Some(7)).await.unwrap();
        site.paths.remove(&root, &dir, false).await.unwrap();
        site.restore("d", None, RestoreSource::Trash).await.unwrap();
        let [(_, path, quota)] = &site.paths.quotas(&root, true).await.unwrap()[..] else {
            panic!()
        };
        assert_eq!((&path[..], quota.limits.inodes), (&b"d"[..], Some(7)));
        site.server().timeline.configure(|settings| settings.automatic = false).await.unwrap();
        site.maintain().await;
        assert_eq!(Scan::new(b"q".into()).page(&*site.server().store, 1).unwrap(), []);
    });
}

#[test]
fn regression_refused_creation_does_not_make_a_restart_reuse_inode_numbers() {
    run(async {
        let (site, root) = (Site::new().await, user(0));
        let limit = async |site: &Site, inodes| {
            let set = site.paths.set_quota(&root, Account::User(0), |it| it.inodes = Some(inodes));
            set.await.unwrap();
        };
        let make =
            async |site: &Site, path| site.paths.make_dir(&root, &place(path), 0o755, false).await;
        limit(&site, 0).await;
        assert_eq!(make(&site, "refused").await.unwrap_err().code, Code::QuotaExceeded);
        limit(&site, 9).await;
        let first = make(&site, "first").await.unwrap().ino;
        let site = site.restart().await;
        assert!(make(&site, "second").await.unwrap().ino > first);
    });
}

#[test]
fn regression_latest_deletion_is_not_that_with_the_latest_date() {
    run(async {
        let site = Site::new().await;
        for (error, data) in [(HOUR as i64, b"old"), (0, b"new")] {
            site.set_clock_error(error);
            site.write(0, "f", data).await.unwrap();
            site.paths.remove(&user(0), &place("f"), false).await.unwrap();
            site.wait(8);
        }
        site.restore("f", None, RestoreSource::Trash).await.unwrap();
        assert_eq!(site.read(0, &place("f")).await.unwrap(), b"new");
    });
}

#[test]
fn regression_schedule_has_its_first_snapshot_when_it_returns() {
    run(async {
        let site = Site::new().await;
        site.paths.schedule((&user(0), true), &place(""), [0, 2, 0, 0]).await.unwrap();
        assert_eq!(snapshot_names(&site).len(), 1);
    });
}

#[test]
fn regression_repeated_restore_waits_for_the_one_that_is_running() {
    run(async {
        let mut site = Site::new().await;
        site.program.make_dir("d").await;
        site.snapshot("d", "empty").await.unwrap();
        for n in 0..20 {
            site.program.put(&format!("d/{n}"), b"data").await;
        }
        let paths = site.paths.clone().with_restore_step(1);
        let restore = || {
            let source = RestoreSource::Snapshot("empty".into());
            paths.restore_to_end(user(0), (place("d"), None), source)
        };
        let (first, second) = tokio::join!(restore(), restore());
        let mut removed = [first, second].map(|restored| restored.unwrap().removed);
        removed.sort_unstable();
        assert_eq!(removed, [0, 20]);
    });
}
