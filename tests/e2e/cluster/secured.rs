//! Clusters with authentication enabled.

use super::{Engines, check, store, write};
use dfs_tests::mount::Mount;
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use dfs_tests::{shell, wait};
use std::fs;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(240);
const STORES: [&str; 3] = ["store0", "store1", "store2"];

/// Invites a host or user and mounts with that identity.
fn member(w: &World, names: &Server, name: &str, rights: &str) -> Mount {
    let line = administer(names.data(), &format!("invite {name} {rights}"));
    w.mount_builder(names, name).option(format!("invite={line}")).start()
}

#[test]
fn cluster_with_authentication_survives_the_loss_of_a_store() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("data"), "secure");
        let names = w.server_builder().arg("--role=name").arg("--num-file-servers=3").start();
        let stores: Vec<_> = (0..3).map(|i| store(w, &names, &format!("store{i}"))).collect();
        let a = member(w, &names, "a", "--host --root");
        write(&a, "first", 1);
        check(&member(w, &names, "b", "--root"), "first", 1);
        // A client that may read everything needs no per-file authorization and no proxying.
        let asked = || {
            let metrics = names.metrics();
            let asks = ["object_create", "object_read", "allow"];
            let is_asked = |op: &&str| metrics.contains(&format!("dfs_rpc_total{{op=\"{op}\"}}"));
            asks.into_iter().filter(is_asked).collect::<Vec<_>>()
        };
        assert_eq!(asked(), [""; 0]);
        assert_eq!(
            stores.iter().map(super::objects).sum::<usize>(),
            3 * 7,
            "three replicas of each object"
        );
        stores[0].kill();
        // Until the name server notices, a client cannot tell this from a firewall, and relays its
        // writes so that they get all replicas.
        let asked = || Vec::from_iter(asked().into_iter().filter(|op| *op != "object_create"));
        write(&a, "second", 2);
        // A client with restricted permissions requests authorization for each file.
        fs::write(a.at("private"), vec![3; 200_000]).unwrap();
        let only_root = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        fs::set_permissions(a.at("private"), only_root).unwrap();
        check(&member(w, &names, "host", "--host"), "first", 1);
        assert_eq!(asked(), ["allow"], "a host without root access needs authorization");
        let user = member(w, &names, "user", "--as daemon");
        check(&user, "first", 1);
        check(&user, "second", 2);
        assert_eq!(asked(), ["allow"]);
        let refused = fs::read(user.at("private")).unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::PermissionDenied);
        let beside = member(w, &names, "beside", "--root --path /second");
        fs::write(beside.at("own"), vec![5; 5 << 20]).unwrap();
        assert_eq!(fs::read(a.at("second/own")).unwrap(), vec![5; 5 << 20]);
        names.kill_and_restart();
        write(&a, "third", 3);
        check(&user, "third", 3);
        administer(names.data(), "revoke user");
        wait::until_true(LIMIT, "the revoked client to lose access", || {
            fs::read(user.at("third/70000")).is_err()
        });
        w.say("members read and wrote while a store was dead, and one was revoked");
    });
}

/// Starts a leader, a standby with the same CA, and three file stores.
pub fn with_standby(w: &World, engines: &Engines) -> (Server, Server, [Server; 3]) {
    let (first, second) = (w.dir().join("first"), w.dir().join("second"));
    administer(&first, "secure");
    fs::create_dir(&second).unwrap();
    shell::script(LIMIT, w.dir(), "cp -a first/security second/");
    let first = engines.name_server(w, "first").start();
    let second = engines.name_server(w, "second").start_standby();
    let stores = STORES.map(|name| {
        let line = administer(first.data(), &format!("invite {name} --store"));
        administer(&w.dir().join(name), &format!("join {line}"));
        engines.store(w, name)
    });
    (first, second, stores)
}
