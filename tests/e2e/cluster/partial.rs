//! Partial failures: parts that hang, lose a disk or lose a link, under a writer that syncs.
//!
//! In each cell nothing that was synced may be lost. Where a healthy replacement exists, the writer
//! continues and redundancy returns without an administrator; otherwise the writer waits. Each cell
//! prints the writer's longest waits, and asserts none of them.

mod links;
mod site;

use super::LIMIT;
use super::services::{STEP, until_metric};
use dfs_tests::disk::{HungDisk, LoopDisk};
use dfs_tests::process::Process;
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::{wait, world};
use site::{Site, joining};
use std::fs;
use std::time::Duration;

/// The files that are written before and during a fault.
const FILES: usize = 12;
/// How long a part without a replacement stays frozen: beyond every timeout for it.
const OUTAGE: Duration = Duration::from_secs(14);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Leader(OfLeader),
    Store(OfStore),
    Standby(OfStandby),
    DatabaseFrozen,
    ZooKeeperFrozen,
}

#[derive(Clone, Copy, Debug)]
enum OfLeader {
    Stopped,
    Frozen,
    DatabaseSilent,
    DatabaseUnreachable,
    ZooKeeperSilent,
    ZooKeeperUnreachable,
    Disk(OfDisk),
    DiskWithoutStandby(OfDisk),
}

#[derive(Clone, Copy, Debug)]
enum OfStandby {
    Frozen,
    Disk(OfDisk),
    Reinstalled,
}

#[derive(Clone, Copy, Debug)]
enum OfDisk {
    HungDisk,
    Failing,
    ReadOnly,
}

#[derive(Clone, Copy, Debug)]
enum OfStore {
    Frozen,
    Silent,
    /// It reaches the others, but they do not reach it.
    Unreachable,
    Disk(OfDisk),
    Revoked,
    Reinstalled,
}

/// Defines one test for each cell. `scripts/test mistakes` runs the ignored ones.
macro_rules! cells {
    ($($(#[$attribute:meta])* $test:ident: $fault:expr,)+) => {
        $(
            #[test]
            $(#[$attribute])*
            fn $test() {
                run($fault);
            }
        )+
    };
}

cells! {
    regression_leader_stopped: Fault::Leader(OfLeader::Stopped),
    regression_leader_frozen: Fault::Leader(OfLeader::Frozen),
    regression_leader_alone_loses_the_database: Fault::Leader(OfLeader::DatabaseUnreachable),
    regression_leader_disk_failing: Fault::Leader(OfLeader::Disk(OfDisk::Failing)),
    regression_store_disk_failing: Fault::Store(OfStore::Disk(OfDisk::Failing)),
    regression_store_revoked: Fault::Store(OfStore::Revoked),
    #[ignore = "scripts/test mistakes"]
    leader_with_silent_database_connections: Fault::Leader(OfLeader::DatabaseSilent),
    #[ignore = "scripts/test mistakes"]
    leader_with_a_silent_zookeeper_connection: Fault::Leader(OfLeader::ZooKeeperSilent),
    #[ignore = "scripts/test mistakes"]
    leader_alone_loses_zookeeper: Fault::Leader(OfLeader::ZooKeeperUnreachable),
    #[ignore = "scripts/test mistakes"]
    store_frozen: Fault::Store(OfStore::Frozen),
    #[ignore = "scripts/test mistakes"]
    store_with_silent_connections: Fault::Store(OfStore::Silent),
    #[ignore = "scripts/test mistakes"]
    store_unreachable: Fault::Store(OfStore::Unreachable),
    #[ignore = "scripts/test mistakes"]
    store_disk_hung: Fault::Store(OfStore::Disk(OfDisk::HungDisk)),
    #[ignore = "scripts/test mistakes"]
    store_disk_read_only: Fault::Store(OfStore::Disk(OfDisk::ReadOnly)),
    #[ignore = "scripts/test mistakes"]
    store_reinstalled: Fault::Store(OfStore::Reinstalled),
    #[ignore = "scripts/test mistakes"]
    leader_disk_hung: Fault::Leader(OfLeader::Disk(OfDisk::HungDisk)),
    #[ignore = "scripts/test mistakes"]
    leader_disk_read_only: Fault::Leader(OfLeader::Disk(OfDisk::ReadOnly)),
    #[ignore = "scripts/test mistakes"]
    sole_leader_disk_hung: Fault::Leader(OfLeader::DiskWithoutStandby(OfDisk::HungDisk)),
    #[ignore = "scripts/test mistakes"]
    sole_leader_disk_read_only: Fault::Leader(OfLeader::DiskWithoutStandby(OfDisk::ReadOnly)),
    #[ignore = "scripts/test mistakes"]
    standby_frozen: Fault::Standby(OfStandby::Frozen),
    #[ignore = "scripts/test mistakes"]
    standby_disk_hung: Fault::Standby(OfStandby::Disk(OfDisk::HungDisk)),
    #[ignore = "scripts/test mistakes"]
    standby_disk_failing: Fault::Standby(OfStandby::Disk(OfDisk::Failing)),
    #[ignore = "scripts/test mistakes"]
    standby_disk_read_only: Fault::Standby(OfStandby::Disk(OfDisk::ReadOnly)),
    #[ignore = "scripts/test mistakes"]
    standby_reinstalled: Fault::Standby(OfStandby::Reinstalled),
    #[ignore = "scripts/test mistakes"]
    database_frozen: Fault::DatabaseFrozen,
    #[ignore = "scripts/test mistakes"]
    zookeeper_frozen: Fault::ZooKeeperFrozen,
}

/// Two stores cannot replace three replicas, so this report lasts.
#[test]
fn health_names_a_revoked_store_that_cannot_be_replaced() {
    world::run(2 * LIMIT, |w| {
        let mut site = Site::start(w);
        site.write(FILES);
        site.stores[1].kill();
        administer(site.names[0].data(), "revoke store0");
        site.until_health("FAILED", "2 of 4 up");
        site.until_health("FAILED", &site.to_store.address().to_string());
    });
}

fn run(fault: Fault) {
    world::run(2 * LIMIT, move |w| {
        let mut site = Site::start(w);
        site.write(FILES);
        let mut waits = match fault {
            Fault::Leader(fault) => hit_leader(&mut site, fault),
            Fault::Store(fault) => hit_store(&mut site, fault),
            Fault::Standby(fault) => hit_standby(&mut site, fault),
            Fault::DatabaseFrozen => {
                let server = Process::running(site.postgresql.pid() as i32).unwrap();
                freeze(&mut site, &[vec![server], server.children()].concat())
            }
            Fault::ZooKeeperFrozen => {
                let server = Process::running(site.zookeeper.pid() as i32).unwrap();
                freeze(&mut site, &[server])
            }
        };
        waits.sort();
        w.say(format_args!("{fault:?}: the longest waits: {:.1?}", &waits[waits.len() - 2..]));
        site.verify();
    });
}

fn hit_leader(site: &mut Site<'_>, fault: OfLeader) -> Vec<Duration> {
    let (stopping, mut hung) = (site.names[0].process(), None);
    match fault {
        OfLeader::Stopped => stopping.signal(nix::sys::signal::Signal::SIGTERM),
        OfLeader::Frozen => stopping.stop(),
        OfLeader::DatabaseSilent => site.to_database.silence(),
        OfLeader::DatabaseUnreachable => site.to_database.cut(),
        OfLeader::ZooKeeperSilent => site.to_zookeeper.silence(),
        OfLeader::ZooKeeperUnreachable => site.to_zookeeper.cut(),
        OfLeader::Disk(fault) => hung = hit_disk(&site.name_disks[0], &site.names[0], fault),
        OfLeader::DiskWithoutStandby(fault) => {
            site.names[1].kill();
            let hung = hit_disk(&site.name_disks[0], &site.names[0], fault);
            site.until_health("FAILED", "the leader: ");
            drop(hung);
            return site.write(FILES);
        }
    }
    let mut waits = site.write(FILES);
    if !matches!(fault, OfLeader::DatabaseSilent | OfLeader::ZooKeeperSilent) {
        wait::until_true(STEP, "the standby leads", || {
            waits.extend(site.write(1));
            wait::pause(Duration::from_millis(250));
            std::net::TcpStream::connect(site.names[1].address()).is_ok()
        });
        waits.extend(site.write(FILES));
        site.until_health("warning", &format!("no standby is ready: {}", site.names[0].source()));
    }
    site.until_health("ok", "4 of 4 up");
    drop(hung);
    waits
}

fn hit_standby(site: &mut Site<'_>, fault: OfStandby) -> Vec<Duration> {
    site.until_health("ok", "a standby is ready");
    let _hung = match fault {
        OfStandby::Frozen => {
            site.names[1].process().stop();
            None
        }
        OfStandby::Disk(fault) => hit_disk(&site.name_disks[1], &site.names[1], fault),
        OfStandby::Reinstalled => {
            site.reinstall_standby();
            return hit_leader(site, OfLeader::Stopped);
        }
    };
    site.until_health("warning", &format!("no standby is ready: {}", site.names[1].source()));
    site.write(FILES)
}

/// A disk hangs until the result is dropped.
fn hit_disk(disk: &LoopDisk, server: &Server, fault: OfDisk) -> Option<HungDisk> {
    match fault {
        OfDisk::HungDisk => return Some(disk.hang()),
        OfDisk::Failing => disk.fail(),
        OfDisk::ReadOnly => disk.reject_writes(&server.data().join("objects")),
    }
    None
}

fn hit_store(site: &mut Site<'_>, fault: OfStore) -> Vec<Duration> {
    let (store, address) = (&site.stores[0], site.to_store.address().to_string());
    let mut hung = None;
    match fault {
        OfStore::Frozen => store.process().stop(),
        OfStore::Silent => site.to_store.silence(),
        OfStore::Unreachable => site.to_store.cut(),
        OfStore::Disk(fault) => hung = hit_disk(&site.disk, store, fault),
        // On the standby.
        OfStore::Revoked => drop(administer(site.names[1].data(), "revoke store0")),
        OfStore::Reinstalled => {
            store.kill();
            fs::remove_dir_all(store.data()).unwrap();
            administer(site.names[0].data(), "revoke store0");
            let new = joining(site.w, &site.names[0], store.data(), "--store").at(store.address());
            site.stores[0] = new.arg(format!("--advertise={address}")).start();
            until_metric(&site.stores[0], "dfs_filestore_registered 1");
        }
    }
    if matches!(fault, OfStore::Silent | OfStore::Reinstalled) {
        let waits = site.write(FILES);
        site.until_health("ok", "every object has 3");
        return waits;
    }
    let mut waits = site.write(FILES);
    site.until_health("FAILED", "3 of 4 up");
    waits.extend(site.write(FILES));
    for store in &site.stores[1..] {
        wait::until_true(2 * STEP, "redundancy returns", || {
            wait::pause(Duration::from_millis(250));
            site.has_everything(store)
        });
    }
    drop(hung);
    site.stores[0].kill();
    waits
}

/// Stops a service that has no replacement. The writer waits for it, and then continues.
fn freeze(site: &mut Site<'_>, processes: &[Process]) -> Vec<Duration> {
    processes.iter().for_each(|process| process.signal(nix::sys::signal::Signal::SIGSTOP));
    let mut waits = std::thread::scope(|scope| {
        let thaw = scope.spawn(|| {
            wait::pause(OUTAGE);
            processes.iter().for_each(|process| process.resume());
        });
        let mut waits = Vec::new();
        while !thaw.is_finished() {
            waits.extend(site.write(1));
        }
        waits
    });
    waits.extend(site.write(FILES));
    site.until_health("ok", "4 of 4 up");
    waits
}
