//! Identities on disk.

use crate::authority::{Authority, DAY};
use dfs_tls::{Identities, Key};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::SystemTime;

#[test]
fn identity_is_found_by_every_spelling_of_its_server() {
    let dir = tempfile::tempdir().unwrap();
    let identities = Identities::at(dir.path().join("a/b"));
    assert!(identities.find("nas").unwrap().is_none());
    let (authority, now) = (Authority::new(), SystemTime::now());
    for server in ["NAS", "nas:7440"] {
        let changing = identities.change().unwrap();
        let place = changing.place(server).unwrap();
        let key = place.key().unwrap();
        let again = place.key().unwrap();
        assert_eq!(key.der(), again.der(), "the key is reused after a lost reply");
        let identity = authority.identity(key, now - DAY, now + 2 * DAY);
        place.put(&identity).unwrap();
        drop(changing);
        let found = identities.find("nas").unwrap().unwrap();
        assert_eq!(found.certificate, identity.certificate);
        assert_eq!(found.key.der(), identity.key.der());
    }
    let other = authority.identity(Key::generate().unwrap(), now, now + DAY);
    identities.change().unwrap().place("nas").unwrap().renew(&other.certificate).unwrap();
    assert_eq!(identities.find("nas").unwrap().unwrap().certificate, other.certificate);
    assert!(identities.find("nas:7441").unwrap().is_none());
    assert!(identities.find("unix:/s").is_err());
    let names = || fs::read_dir(dir.path().join("a/b")).unwrap().flatten();
    assert_eq!(names().count(), 2, "the lock and one server");
    let mode = |path: &str| {
        let meta = fs::metadata(dir.path().join("a/b/nas:7440").join(path)).unwrap();
        meta.permissions().mode() & 0o777
    };
    assert_eq!([mode(""), mode("client.key"), mode("client.crt")], [0o700, 0o600, 0o600]);
}

#[test]
fn regression_login_at_a_listed_address_replaces_only_an_identity_of_the_same_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (identities, now) = (Identities::at(dir.path().into()), SystemTime::now());
    let log_in = |authority: &Authority, server: &str| {
        let changing = identities.change().unwrap();
        let place = changing.place(server).unwrap();
        let mut identity = authority.identity(place.key().unwrap(), now, now + DAY);
        identity.servers = vec!["one:7440".into(), "two:7440".into()];
        place.put(&identity).unwrap();
        identity.certificate
    };
    let found = |server| identities.find(server).unwrap().unwrap().certificate;
    let (first, second) = (Authority::new(), Authority::new());
    log_in(&first, "one");
    let renewed = log_in(&first, "two");
    assert_eq!([found("one"), found("two")], [renewed.clone(), renewed.clone()]);
    let other = log_in(&second, "two");
    assert_eq!([found("one"), found("two")], [renewed, other]);
}

#[test]
fn unreadable_identity_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let server = dir.path().join("nas:7440");
    fs::create_dir(&server).unwrap();
    let find = || Identities::at(dir.path().into()).find("nas");
    assert!(find().unwrap().is_none());
    fs::write(server.join("client.crt"), "x").unwrap();
    assert!(find().is_err());
}

#[test]
fn renewal_is_due_after_a_third_of_the_lifetime() {
    let now = SystemTime::now();
    let identity =
        |begin, end| Authority::new().identity(Key::generate().unwrap(), now - begin, now + end);
    let young = identity(29 * DAY, 61 * DAY);
    assert!(!young.is_due(now).unwrap() && young.is_due(now + 2 * DAY).unwrap());
    assert!(!young.is_expired(now).unwrap() && young.is_expired(now + 62 * DAY).unwrap());
}
