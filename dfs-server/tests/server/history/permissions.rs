//! History reveals nothing that a user could not read, and stays inside a confined directory.

use super::site::{Site, place, user};
use crate::harness::run;
use dfs_core::attr::SetAttr;
use dfs_core::history::view::{Numbered, in_view, numbered};
use dfs_core::{Code, Result};
use dfs_server::paths::{Place, RestoreSource, User};

const OWNER: u32 = 1000;
const OTHER: u32 = 1001;

async fn set(site: &Site, path: &str, uid: u32, mode: u32) {
    let set = SetAttr { uid: Some(uid), mode: Some(mode), ..SetAttr::default() };
    site.paths.set(&user(0), &place(path), set).await.unwrap();
}

/// A world-writable root, and `home/secret` in a private directory.
async fn private_home() -> Site {
    let mut site = Site::new().await;
    site.program.make_dir("home").await;
    site.program.put("home/secret", b"secret").await;
    for (path, uid, mode) in [("", 0, 0o777), ("home", OWNER, 0o700), ("home/secret", OWNER, 0o644)]
    {
        set(&site, path, uid, mode).await;
    }
    site
}

async fn open(site: &Site, who: &User, file: &Place) -> Result<()> {
    site.paths.hold_version(who, file).await.map(drop)
}

#[test]
fn old_permissions_apply_after_a_directory_was_opened_to_others() {
    run(async {
        let mut site = private_home().await;
        site.snapshot("", "all").await.unwrap();
        site.snapshot("home", "own").await.unwrap();
        let time = site.wait(1);
        site.wait(1);
        site.program.delete("home/secret", false).await.unwrap();
        set(&site, "home", OWNER, 0o755).await;
        let at_time = format!("home/.snapshots/@{time}/secret");
        let paths = [".snapshots/all/home/secret", "home/.snapshots/all/secret", &at_time];
        for path in paths.into_iter().chain(["home/.snapshots/own/secret"]) {
            open(&site, &user(OWNER), &place(path)).await.unwrap();
            open(&site, &user(OTHER), &place(path)).await.expect_err(path);
            let number = Place::File(site.paths.stat(&user(0), &place(path)).await.unwrap().ino);
            open(&site, &user(OTHER), &number).await.expect_err(path);
        }
        let (other, file) = (user(OTHER), place("home/secret"));
        assert_eq!(site.paths.versions(&other, &file).await.unwrap_err().code, Code::NotFound);
        assert!(site.paths.trash(&other, &place(""), true).await.unwrap().is_empty());
        for source in [RestoreSource::Trash, RestoreSource::Snapshot("all".into())] {
            site.paths.restore(&other, (&file, Some(&place("stolen"))), source).await.unwrap_err();
        }
        site.paths.restore(&user(OWNER), (&file, None), RestoreSource::Trash).await.unwrap();
        assert_eq!(site.program.stat("home/secret").await.unwrap().uid, OWNER);
    });
}

#[test]
fn closing_a_directory_closes_its_snapshots() {
    run(async {
        let site = private_home().await;
        set(&site, "home", OWNER, 0o755).await;
        site.snapshot("home", "s").await.unwrap();
        let file = place("home/.snapshots/s/secret");
        let number = Place::File(site.paths.stat(&user(OTHER), &file).await.unwrap().ino);
        set(&site, "home", OWNER, 0o700).await;
        for file in [file, number] {
            open(&site, &user(OTHER), &file).await.unwrap_err();
        }
    });
}

#[test]
fn confined_client_reads_nothing_outside_its_directory() {
    run(async {
        let mut site = private_home().await;
        site.program.make_dir("jail/moved").await;
        site.program.put("jail/own", b"own").await;
        site.program.make_dir("later").await;
        site.program.put("later/old", b"old").await;
        site.snapshot("", "s").await.unwrap();
        site.program.delete("later/old", false).await.unwrap();
        site.paths.rename(&user(0), &place("later"), &place("jail/later"), false).await.unwrap();
        let mut confined = user(0);
        confined.who.reach.root = site.paths.stat(&user(0), &place("jail")).await.unwrap().ino;

        let own = site.paths.stat(&confined, &place(".snapshots/s/own")).await.unwrap();
        let Numbered::Old(view, _) = numbered(own.ino) else { panic!("{own:?}") };
        let secret = site.paths.stat(&user(0), &place("home/secret")).await.unwrap().ino;
        let shown = site.paths.stat(&user(0), &place(".snapshots/s/home/secret")).await.unwrap();
        for number in [in_view(view, secret).unwrap(), shown.ino] {
            open(&site, &confined, &Place::File(number)).await.unwrap_err();
        }
        open(&site, &confined, &place("later/.snapshots/s/old")).await.unwrap_err();
        assert!(site.paths.trash(&confined, &place(""), true).await.unwrap().is_empty());
        site.paths.versions(&confined, &place("later/old")).await.unwrap_err();
    });
}

#[test]
fn users_manage_only_their_own_snapshots() {
    run(async {
        let site = private_home().await;
        set(&site, "home", OWNER, 0o777).await;
        site.snapshot("home", "admin").await.unwrap();
        let (owner, other, home) = (user(OWNER), user(OTHER), place("home"));
        site.paths.create_snapshot((&owner, false), &home, "own").await.unwrap();
        for refused in [
            site.paths.create_snapshot((&other, false), &home, "new").await,
            site.paths.delete_snapshot((&other, false), &home, "own").await,
            site.paths.delete_snapshot((&owner, false), &home, "admin").await,
            site.paths.delete_snapshot((&user(0), false), &home, "admin").await,
        ] {
            assert_eq!(refused.unwrap_err().code, Code::NotPermitted);
        }
        let too_many = site.paths.schedule((&owner, false), &home, [256, 0, 0, 0]).await;
        assert_eq!(too_many.unwrap_err().code, Code::QuotaExceeded);
        site.paths.delete_snapshot((&owner, false), &home, "own").await.unwrap();
    });
}

#[test]
fn old_programs_lose_their_privileges_and_browsing_can_be_disabled() {
    run(async {
        let mut site = private_home().await;
        set(&site, "home/secret", OWNER, 0o6755).await;
        site.snapshot("", "s").await.unwrap();
        let file = ".snapshots/s/home/secret";
        assert_eq!(site.program.stat(file).await.unwrap().mode, 0o755);
        site.server().timeline.configure(|settings| settings.browsable = false).await.unwrap();
        assert_eq!(site.program.stat(file).await.unwrap_err().code, Code::NotFound);
    });
}

#[test]
fn new_directory_of_another_user_neither_inherits_nor_hides_snapshots() {
    run(async {
        let mut site = private_home().await;
        let (owner, other, home) = (user(OWNER), user(OTHER), place("home"));
        site.paths.create_snapshot((&owner, false), &home, "s").await.unwrap();
        site.program.delete("home", true).await.unwrap();
        site.paths.make_dir(&other, &home, 0o755, false).await.unwrap();
        assert!(site.paths.snapshots((&other, false), &home).await.unwrap().0.is_empty());
        let source = RestoreSource::Snapshot("s".into());
        site.paths.restore(&owner, (&home, Some(&place("copy"))), source).await.unwrap();
        assert_eq!(site.program.get("copy/secret", None).await.unwrap(), b"secret");
        site.paths.delete_snapshot((&user(0), true), &home, "s").await.unwrap();
    });
}
