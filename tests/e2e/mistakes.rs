//! Operator mistakes and outages, generated as a matrix and run against real processes.
//!
//! Each cell stores files, makes one mistake, runs past two collection cycles and undoes the
//! mistake. It then requires that every acknowledged file reads back, that no wrong byte was served
//! meanwhile, and that dfs either coped or reported the problem.
//!
//! `DFS_CELLS=TEXT,TEXT` restricts the whole matrix to the cells whose names contain a `TEXT`.

mod backups;
mod cache;
mod cells;
mod database;
mod deployment;
mod files;
mod ledger;
mod outages;
mod states;
mod sync;

use cells::{Cell, State};
use dfs_tests::world::{self, World};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Cells that run concurrently. A cell mostly waits for timers.
const WORKERS: usize = 2;
const CELL_LIMIT: Duration = Duration::from_secs(300);

/// Defines one test for each list of cells, so that they can run concurrently.
macro_rules! tests_of_cells {
    ($($test:ident: $($cell:literal)+,)+) => {
        $(
            #[test]
            fn $test() {
                super::run_named(&[$($cell),+]);
            }
        )+
    };
}

/// The cells of every run: each mistake, outage and dependency appears at least once.
mod sample_of_the_matrix_loses_nothing {
    tests_of_cells! {
        failover_database_older: "Failover/Database/Older",
        failover_zookeeper_tree_missing: "Failover/ZooKeeperTree/Missing",
        failover_postgresql_down_at_start: "Failover/PostgreSql/DownAtStart",
        failover_zookeeper_down_for_long: "Failover/ZooKeeper/DownForLong",
        stores_file_store_restarted: "Stores/FileStore/Restarted",
        stores_name_server_slow: "Stores/NameServer/Slow",
        stores_data_directory_foreign: "Stores/DataDirectory/Foreign",
        stores_replica_index_missing: "Stores/ReplicaIndex/Missing",
        stores_store_directory_cloned: "Stores/StoreDirectory/Cloned",
        replicated_store_objects_read_only: "Replicated/StoreObjects/ReadOnly",
        single_data_directory_disk_full: "Single/DataDirectory/DiskFull",
        single_metadata_and_log_empty: "Single/MetadataAndLog/Empty",
        single_metadata_file_missing: "Single/MetadataFile/Missing",
        single_log_foreign: "Single/Log/Foreign",
        single_objects_bit_flip: "Single/Objects/BitFlip",
        single_backup_unflushed: "Single/Backup/Unflushed",
    }
}

mod sync_cells_lose_nothing {
    tests_of_cells! {
        missing: "Single/SyncJournal/Missing" "Single/SyncedDirectory/Missing",
        empty: "Single/SyncJournal/Empty" "Single/SyncedDirectory/Empty",
        older: "Single/SyncJournal/Older" "Single/SyncedDirectory/Older",
        foreign: "Single/SyncJournal/Foreign" "Single/SyncedDirectory/Foreign",
        cloned: "Single/SyncJournal/Cloned" "Single/SyncedDirectory/Cloned",
        unflushed: "Single/SyncJournal/Unflushed" "Single/SyncedDirectory/Unflushed",
        bit_flip: "Single/SyncJournal/BitFlip" "Single/SyncedDirectory/BitFlip",
        disk_full: "Single/SyncJournal/DiskFull" "Single/SyncedDirectory/DiskFull",
        read_only: "Single/SyncJournal/ReadOnly" "Single/SyncedDirectory/ReadOnly",
    }
}

fn run_named(names: &[&str]) {
    let cells: Vec<Cell> = cells::all().filter(|c| names.contains(&&*c.to_string())).collect();
    assert_eq!(cells.len(), names.len(), "one of {names:?} is not a cell");
    run(cells);
}

#[test]
#[ignore = "takes about half an hour: scripts/test mistakes"]
fn whole_matrix_loses_nothing() {
    let wanted = std::env::var("DFS_CELLS").unwrap_or_default();
    let is_wanted = |cell: &Cell| wanted.split(',').any(|text| cell.to_string().contains(text));
    if wanted.split(',').all(|text| text.starts_with("Cache")) {
        return; // They are a test of their own.
    }
    run(cells::all().filter(is_wanted).collect());
}

fn run(cells: Vec<Cell>) {
    assert!(!cells.is_empty(), "no cell matches DFS_CELLS");
    world::run(CELL_LIMIT * cells.len().div_ceil(WORKERS) as u32, move |w| {
        // Checked here, because a skip inside a cell would be counted once per cell.
        for program in ["mkfs.ext4", "xfs_io", "losetup"] {
            dfs_fixtures::require_program(program);
        }
        dfs_fixtures::require(
            std::path::Path::new("/dev/loop-control").exists(),
            "loop devices (modprobe loop)",
        );
        if cells.iter().any(|cell| cell.to_string().starts_with("Failover/")) {
            dfs_tests::zookeeper::require();
            dfs_tests::postgresql::require();
        }
        let (queue, failed) = (Mutex::new(cells.iter()), Mutex::new(Vec::new()));
        let next = || queue.lock().unwrap().next();
        std::thread::scope(|scope| {
            for _ in 0..WORKERS {
                scope.spawn(|| {
                    while let Some(cell) = next() {
                        if !passes(w, *cell) {
                            failed.lock().unwrap().push(cell.to_string());
                        }
                    }
                });
            }
        });
        let failed = failed.into_inner().unwrap();
        assert!(
            failed.is_empty(),
            "{} of {} cells failed; replay: DFS_SEED={} DFS_CELLS={} scripts/test mistakes",
            failed.len(),
            cells.len(),
            w.seed(),
            failed.join(",")
        );
    });
}

fn passes(w: &World, cell: Cell) -> bool {
    let (dir, started) = (w.subdirectory(&cell.to_string().replace('/', "-")), Instant::now());
    let result = catch_unwind(AssertUnwindSafe(|| match cell {
        Cell::Mistake(layout, State::Backup, mistake) => backups::run(w, &dir, layout, mistake),
        Cell::Mistake(layout, state @ (State::SyncJournal | State::SyncedDirectory), mistake) => {
            sync::run(w, &dir, layout, state, mistake)
        }
        Cell::Mistake(layout, state, mistake) => states::run(w, &dir, layout, state, mistake),
        Cell::Outage(layout, dependency, outage) => {
            outages::run(w, &dir, layout, dependency, outage)
        }
    }));
    let outcome = result.as_deref().unwrap_or("FAILED");
    w.say(format_args!("cell {cell}: {outcome} ({:.0?})", started.elapsed()));
    if result.is_ok() {
        std::fs::remove_dir_all(&dir).expect("cannot remove the cell's directory");
    }
    result.is_ok()
}
