//! The server overlaps its requests to the bucket.

use super::gateway::Mode;
use super::site::{LIMIT, STEP, Site, metric};
use dfs_fixtures::s3::Provider;
use dfs_tests::{wait, world};
use std::thread;

/// Holds the requests for the first object of a file.
const HOLD_FIRST: Mode = Mode::HoldRequests(".0 HTTP/1.1");
const DOWNLOADED: &str = "dfs_bucket_io_bytes_total{op=\"read\"}";

#[test]
fn regression_later_objects_of_a_file_do_not_wait_for_the_first() {
    world::run(LIMIT, |w| {
        let site = Site::start_with(w, Provider::Minio);
        let server = site.server("data").start();
        let run = |script: &str, has_overlapped: &(dyn Fn() -> bool + Sync)| {
            site.gateway.set(HOLD_FIRST);
            let gateway = &site.gateway;
            thread::scope(|scope| {
                scope.spawn(|| {
                    wait::until_true(STEP, "a later object is transferred", has_overlapped);
                    gateway.set(Mode::Forward);
                });
                site.sh(&server, script);
            });
        };
        site.sh(&server, "head -c 9M /dev/urandom >large");
        let s3 = &site.s3;
        run("dfs put large /large", &|| s3.keys("/objects/").len() >= 2);
        assert!(server.stop().success());
        site.sh(&server, "find data/objects -type f -delete");
        server.start();
        run("dfs get /large got; cmp large got", &|| metric(&server, DOWNLOADED) >= 5 << 20);
    });
}
