//! Scenarios in which another client reads, or a process is killed, right after a workload.

use dfs_tests::mount::Mount;
use dfs_tests::sizes;
use dfs_tests::world::World;
use rand::rngs::StdRng;
use std::path::Path;

/// Checks that another client immediately sees the result of `work` in a new directory, and then
/// the directory's removal.
pub fn while_others_read<T>(
    w: &World,
    work: impl Fn(&Path, &mut StdRng) -> T,
    check: impl Fn(&Mount, &str, &T),
) {
    let server = w.server();
    let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
    let mut random = w.random(1);
    for round in 0..20 {
        let directory = format!("d{round}");
        let done = work(&a.at(&directory), &mut random);
        check(&b, &directory, &done);
        check(&a, &directory, &done);
        std::fs::remove_dir_all(a.at(&directory)).unwrap();
        assert!(!b.at(&directory).exists());
    }
}

/// Kills the daemon right after `work` in a new directory. The result must be visible to another
/// client before the remount, and to the new daemon after it.
pub fn kills_of_the_client<T>(
    w: &World,
    work: impl Fn(&Path, &mut StdRng) -> T,
    check: impl Fn(&Mount, &str, &T),
) {
    // The other client waits for the session of each killed daemon to expire.
    let (_server, mut a, b) = w.two_mounts_with_short_sessions();
    let (kills, mut random) = (sizes::client_kills(), w.random(1));
    for round in 0..kills {
        let directory = format!("d{round}");
        let done = work(&a.at(&directory), &mut random);
        a.kill();
        // The server has received the requests that were sent.
        check(&b, &directory, &done);
        a.again();
        check(&a, &directory, &done);
    }
    w.say(format!("{kills} kills of the daemon: nothing lost"));
}

/// Kills the server right after `work`. Both clients must see the result, in either order.
pub fn kills_of_the_server<T>(
    w: &World,
    kills: usize,
    work: impl Fn(&Path, &mut StdRng) -> T,
    check: impl Fn(&Mount, &str, &T),
) {
    let server = w.server();
    let (a, b) = (w.mount(&server, "a"), w.mount(&server, "b"));
    let mut random = w.random(1);
    for round in 0..kills {
        let directory = format!("d{round}");
        let done = work(&a.at(&directory), &mut random);
        server.kill();
        server.start();
        let order = if round % 2 == 0 { [&b, &a] } else { [&a, &b] };
        order.iter().for_each(|mount| check(mount, &directory, &done));
    }
    w.say(format!("{kills} kills of the server: nothing lost"));
}
