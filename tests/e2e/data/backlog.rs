//! Little closed data is unsent at any time, because users cannot wait for it.

use dfs_tests::relay::Relay;
use dfs_tests::{budget, world};
use std::fs;
use std::time::Duration;

#[test]
fn regression_closes_do_not_run_ahead_of_a_slow_link() {
    const FILES: u64 = 12;
    world::run(Duration::from_secs(120), |w| {
        w.lengthen_deadlines();
        let server = w.server();
        let relay = Relay::delayed(server.address(), Duration::from_millis(200));
        let a = w.mount_builder(&server, "a").source(relay.address().to_string()).start();
        fs::create_dir(a.at("d")).unwrap();
        // These make the mount reserve inode numbers and open its direct connection.
        for name in ["d/a", "d/b", "d/c"] {
            fs::write(a.at(name), "").unwrap();
            fs::File::open(a.at("d")).unwrap().sync_all().unwrap();
        }
        let ((), calls) = budget::of(&server, || {
            (0..FILES).for_each(|n| fs::write(a.at(format!("d/{n}")), [1; 60_000]).unwrap());
        });
        assert!(calls.get("commit").is_some_and(|count| *count >= FILES - 4), "{calls:?}");
    });
}
