//! A store that reaches the name server and the clients, but not the other stores.

use crate::cluster::services::STEP;
use crate::cluster::{LIMIT, check, write};
use dfs_tests::network::Network;
use dfs_tests::{programs, shell, wait, world};
use std::time::Duration;

#[test]
#[ignore = "scripts/test mistakes"]
fn store_cut_off_from_the_other_stores() {
    world::run(LIMIT, |w| {
        let (network, hosts) = Network::new(w, 5);
        let names = w.server_builder().on(&hosts[4]);
        let names = names.args(["--role=name", "--num-file-servers=4"]).start();
        let stores = [0, 1, 2, 3].map(|n| {
            let builder = w.server_builder().data(&w.dir().join(format!("store{n}"))).on(&hosts[n]);
            builder.arg("--role=store").arg(format!("--name-server={}", names.source())).start()
        });
        let until_health = |texts: [&str; 2]| {
            wait::until_true(2 * STEP, &format!("health says {texts:?}"), || {
                wait::pause(Duration::from_millis(250));
                let args = ["health", "--server", &names.source()];
                let health =
                    shell::output_within(STEP, hosts[4].command(&programs::ours("dfs"), &args));
                let health = String::from_utf8(health.stdout).unwrap();
                health.lines().any(|line| texts.iter().all(|text| line.contains(text)))
            });
        };
        until_health(["ok", "4 of 4 up"]);
        let a = w.mount_builder(&names, "a").on(&hosts[4]).start();
        write(&a, "before", 1);
        for other in &hosts[1..4] {
            network.cut(&hosts[0], other);
            network.cut(other, &hosts[0]);
        }
        write(&a, "during", 2);
        shell::script(STEP, a.path(), "sync during/*");
        until_health(["FAILED", &format!("does not reach {}", stores[0].source())]);
        stores[0].kill();
        let b = w.mount_builder(&names, "b").on(&hosts[4]).start();
        check(&b, "before", 1);
        check(&b, "during", 2);
    });
}
