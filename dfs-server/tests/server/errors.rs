//! The errors of requests by path name paths and users.

use crate::harness::program::Program;
use crate::harness::site::Site;
use crate::harness::{Running, run};
use dfs_core::access::Credentials;
use dfs_core::{Code, Ino};
use dfs_server::nameserver::op::Change;
use dfs_server::paths::{Part, Place, User};
use std::collections::VecDeque;

/// A user that no host has a name for.
const UNNAMED: u32 = 3_999_999_999;

fn place(path: &str) -> Place {
    Place::of_names(path.split('/')).unwrap()
}

#[test]
fn http_error_names_the_path_and_the_users() {
    run(async {
        let site = Site::of(Credentials::new(UNNAMED, UNNAMED, Vec::new())).await;
        Program::new(&site.running).await.make_dir("a/b").await;
        assert_eq!(
            site.put("a/b/f", b"data").await.json()["error"]["message"],
            "'/a/b/f': '/a/b', owned by user root (0), denies access to user 3999999999; this \
             request acted as the user 3999999999: start the server with --http-user USER, or give \
             that user permission on the file or directory (permission denied)"
        );
        let missing = site.ask("GET /v1/files/a/missing").await.json();
        let message = missing["error"]["message"].as_str().unwrap();
        assert!(message.starts_with("'/a/missing': the path does not exist"), "{message}");
    });
}

#[test]
fn error_of_a_confined_client_names_nothing_above_its_root() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path()).await;
        let (mut admin, paths) = (Program::new(&running).await, running.paths.clone().unwrap());
        admin.make_dir("secret/home/d").await;
        let outside = Ino(admin.put("secret/file", b"data").await.attr.unwrap().ino);
        let mut who = Credentials::new(UNNAMED, UNNAMED, Vec::new());
        who.reach.root = Ino(admin.stat("secret/home").await.unwrap().ino);
        let user = User { who, client: "test".into() };
        let denial = "owned by user root (0), denies access to user 3999999999";

        let error = paths.make_dir(&user, &place("new"), 0o755, false).await.unwrap_err();
        assert_eq!(error.message, format!("'/new': '/', {denial}"));
        let error = paths.rename(&user, &place("d"), &place("e"), false).await.unwrap_err();
        assert_eq!(error.message, format!("'/d' to '/e': '/', {denial}"));
        let change = Change::MakeLink { place: place("d/link"), target: b"f".to_vec() };
        let mut parts = VecDeque::from([Part::Change(change)]);
        let error = paths.transact(&user, &mut parts).await.unwrap_err();
        assert!(error.message.ends_with(&format!("'/d', {denial}")), "{error}");
        let error = paths.stat(&user, &Place::File(outside)).await.unwrap_err();
        assert_eq!((error.code, &*error.message), (Code::NotFound, "the path does not exist"));
    });
}
