//! Space returns on a small disk, and one user cannot take it from the others.

use crate::history::sh;
use dfs_tests::server::Server;
use dfs_tests::sizes;
use dfs_tests::world::{self, World};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(900);
const DISK_MIB: u64 = 128;

fn on_small_disk(w: &World) -> Server {
    let data = w.small_disk("disk", DISK_MIB).join("data");
    w.server_builder().data(&data).args(["--root-mode", "777"]).start()
}

#[test]
fn regression_churn_of_mixed_sizes_never_fills_the_disk() {
    /// The data of one call of `round`, most of which is stored in the metadata.
    const ROUND_MIB: u64 = 32;
    world::run(sizes::limit(LIMIT), |w| {
        let server = on_small_disk(w);
        let _a = w.mount(&server, "a");
        let files = "
            mkdir small mixed; head -c 32M /dev/urandom > large
            head -c 6M large | split -b 60000 - small/
            for size in 0 100 5K 70K 1M 7M; do head -c $size large > mixed/$size; done";
        sh(w, &server, files);
        let round = "
            for n in 1 2 3 4; do dfs put small /small; dfs rm -r /small; done
            cp -r mixed a/; sync a/mixed/*; rm -r a/mixed";
        let mut memory = Vec::new();
        for _ in 0..sizes::churned_disks() * DISK_MIB / ROUND_MIB {
            sh(w, &server, round);
            memory.push(server.process().resident_bytes() >> 20);
        }
        sh(w, &server, "dfs put large /large; cmp large a/large; dfs fsck");
        w.say(format!("MiB of memory after each round: {memory:?}"));
        let (early, late) = memory.split_at(memory.len() / 2);
        let peak = |half: &[u64]| *half.iter().max().unwrap();
        // The caches are still filling during a quick run.
        let limit = if sizes::full() { peak(early) + 48 } else { 512 };
        assert!(peak(late) <= limit, "{memory:?}");
    });
}

#[test]
fn regression_upload_beyond_a_quota_leaves_the_trash_of_others() {
    world::run(LIMIT, |w| {
        let script = "
            head -c 20M /dev/urandom > part; cat part part part part part part > large
            chmod 644 large
            dfs put part /removed; dfs rm /removed; dfs quota set --user 1000 --size 1M
            refused quota as 1000 dfs put large /large
            echo 'put large /large' > changes; refused quota as 1000 dfs txn changes
            dfs trash restore /removed";
        sh(w, &on_small_disk(w), script);
    });
}
