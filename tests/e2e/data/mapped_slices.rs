//! Programs that fill parts of a file through a shared mapping, as with `numpy.memmap`.

use super::passthrough::{LIMIT, write_at};
use dfs_client::recovered::RecoveryArea;
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::mount::Mount;
use dfs_tests::{budget, sys, wait, world};
use nix::libc;
use std::fs::{self, File};

const PAGE: usize = 4096;
const MODES: [&str; 2] = ["close", "strict"];

fn create(mount: &Mount, name: &str, length: usize) {
    File::create(mount.at(name)).unwrap().set_len(length as u64).unwrap();
}

/// Maps a file, and closes its descriptor.
fn map(mount: &Mount, name: &str, length: usize) -> Mapping {
    let file = sys::open(&mount.at(name), libc::O_RDWR).unwrap();
    Mapping::new(&file, length, Sharing::Shared, false).unwrap()
}

#[test]
fn regression_disjoint_slices_that_share_pages_all_arrive() {
    const SLICE: usize = 50_001;
    const MOUNTS: usize = 3;
    world::run(LIMIT, |w| {
        let server = w.server_builder().start();
        for mode in MODES {
            let builder = |rank| w.mount_builder(&server, &format!("{mode}{rank}"));
            let mounts: [Mount; MOUNTS] =
                std::array::from_fn(|rank| builder(rank).option(format!("mode={mode}")).start());
            create(&mounts[0], mode, MOUNTS * SLICE);
            let mut mappings = mounts.each_ref().map(|mount| map(mount, mode, MOUNTS * SLICE));
            let slices = [b'a', b'b', b'c'].map(|byte| vec![byte; SLICE]);
            for (rank, mapping) in mappings.iter_mut().enumerate() {
                mapping.put(rank * SLICE, &slices[rank]);
            }
            mappings.iter().rev().for_each(|mapping| mapping.sync().unwrap());
            for mount in &mounts {
                assert!(fs::read(mount.at(mode)).unwrap() == slices.concat(), "{mode}");
            }
        }
    });
}

#[test]
fn regression_conflict_in_one_page_spares_its_neighbours() {
    const LENGTH: usize = 5 * PAGE;
    const CONFLICT: usize = 3 * PAGE;
    world::run(LIMIT, |w| {
        let server = w.server_builder().start();
        let other = w.mount(&server, "other");
        for mode in MODES {
            let mount = w.mount_builder(&server, mode).option(format!("mode={mode}")).start();
            create(&other, mode, LENGTH);
            let mut mapping = map(&mount, mode, LENGTH);
            let mut expected = vec![b'S'; LENGTH];
            expected[CONFLICT] = 0;
            mapping.put(0, &expected);
            write_at(&other.at(mode), CONFLICT as u64, b"RR");
            assert_eq!(mapping.sync().unwrap_err().raw_os_error(), Some(libc::EIO), "{mode}");
            expected[CONFLICT..CONFLICT + PAGE].fill(0);
            expected[CONFLICT..CONFLICT + 2].fill(b'R');
            assert!(fs::read(other.at(mode)).unwrap() == expected, "{mode}");
            let recovered = RecoveryArea::of(&mount.cache().join("recovered"));
            wait::until_true(LIMIT, "the page is kept", || recovered.count() == 1);
        }
    });
}

#[test]
fn regression_scattered_stores_after_the_close_share_commits() {
    const STORES: usize = 1000;
    const LENGTH: usize = 2 * STORES * PAGE;
    world::run(LIMIT, |w| {
        let (server, a, b) = w.two_mounts();
        create(&a, "f", LENGTH);
        let mut mapping = map(&a, "f", LENGTH);
        (0..LENGTH).step_by(2 * PAGE).for_each(|at| mapping.put(at, b"S"));
        let ((), calls) = budget::of(&server, || drop(mapping));
        assert!(calls["commit"] as usize <= STORES / 5, "{calls:?}");
        let stored = fs::read(b.at("f")).unwrap().into_iter().filter(|byte| *byte == b'S');
        assert_eq!(stored.count(), STORES);
    });
}
