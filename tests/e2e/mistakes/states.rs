//! Cells in which the state of a server, PostgreSQL or ZooKeeper is subject to a mistake.

use super::cells::{Layout, Mistake, State};
use super::deployment::{ATTEMPT, CYCLES, DEADLINE, Deployment, Node, pause};
use super::files::Files;
use super::ledger::{Ledger, ReadOutcome};
use super::{backups, database};
use dfs_tests::disk::LoopDisk;
use dfs_tests::wait;
use dfs_tests::world::World;
use nix::sys::signal::Signal::{SIGKILL, SIGTERM};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long an impaired server gets to start, so that a slow start does not pass for a refusal.
const START: Duration = Duration::from_secs(20);
const METADATA: [&str; 5] =
    ["meta.db", "meta.db-wal", "meta.db-shm", "meta.db.log-a", "meta.db.log-b"];

/// An older or foreign copy of the state.
enum Substitute {
    None,
    Files(Files),
    Database(String),
}

struct Scenario<'w> {
    deployment: Deployment<'w>,
    ledger: Ledger,
    layout: Layout,
    state: State,
    mistake: Mistake,
}

/// Runs one cell and describes how dfs reacted.
pub fn run(w: &World, dir: &Path, layout: Layout, state: State, mistake: Mistake) -> String {
    let disk = matches!(mistake, Mistake::Unflushed | Mistake::DiskFull)
        .then(|| LoopDisk::new(w, &dir.join(format!("node{}", owner(state))), "ext4", 128));
    let other = (mistake == Mistake::Foreign).then(|| other_file_system(w, dir, layout));
    let deployment = Deployment::new(w, dir, layout);
    let ledger = Ledger::new("ours", w.random(1));
    let mut scenario = Scenario { deployment, ledger, layout, state, mistake };
    let older = scenario.populate();
    let substitute = other.as_ref().map_or(older, |other| match state {
        State::Database => Substitute::Database(other.database.clone()),
        _ => Substitute::Files(files(other, state)),
    });
    let outcome = match (mistake, &disk) {
        (Mistake::Unflushed, Some(disk)) => scenario.lose_power(disk),
        (Mistake::DiskFull, Some(disk)) => scenario.fill(disk),
        (Mistake::Cloned, _) => scenario.run_twice(),
        _ => scenario.restart_with(&substitute),
    };
    let Scenario { deployment, ledger, .. } = &mut scenario;
    deployment.start();
    ledger.verify(deployment, "after the mistake was undone");
    // Deletions that the mistake has scheduled must not be executed now.
    collect(deployment);
    ledger.verify(deployment, "after the next collection");
    deployment.end(SIGTERM);
    outcome
}

/// A stopped file system with the same history of writes, but other names and contents.
fn other_file_system<'w>(w: &'w World, dir: &Path, layout: Layout) -> Deployment<'w> {
    let mut other = Deployment::new(w, &dir.join("other"), layout);
    let mut ledger = Ledger::new("other", w.random(2));
    other.start();
    ledger.write_first_generation(&other);
    ledger.write_second_generation(&other);
    other.end(SIGTERM);
    other.zookeeper.iter_mut().for_each(|zookeeper| zookeeper.kill());
    other
}

/// Lets the background collector run, and then runs it on request, which dfs may refuse.
pub fn collect(deployment: &Deployment<'_>) {
    pause(CYCLES);
    deployment.dfs(ATTEMPT, &["gc"]);
}

/// The index of the node that uses the state.
fn owner(state: State) -> usize {
    usize::from(matches!(state, State::StoreDirectory | State::StoreObjects | State::ReplicaIndex))
}

fn files(deployment: &Deployment<'_>, state: State) -> Files {
    let data = &deployment.nodes[owner(state)].data;
    let (parent, names): (&Path, &[&str]) = match state {
        State::DataDirectory | State::StoreDirectory => (data.parent().unwrap(), &["data"]),
        State::MetadataFile => (data, &METADATA[..3]),
        State::Log => (data, &METADATA[3..]),
        State::MetadataAndLog => (data, &METADATA),
        State::Objects | State::StoreObjects => (data, &["objects"]),
        State::Security => (data, &["security"]),
        State::ReplicaIndex => (data, &["copies.db", "copies.db-wal", "copies.db-shm"]),
        State::ZooKeeperTree => (deployment.zookeeper.as_ref().unwrap().directory(), &["data"]),
        State::SyncJournal | State::SyncedDirectory => panic!("{state:?} is on a client"),
        State::Database | State::Backup => panic!("{state:?} is not in a node's files"),
    };
    Files { parent: parent.to_owned(), names }
}

impl Scenario<'_> {
    /// Writes both generations of files. Returns the state between them if the cell needs it.
    fn populate(&mut self) -> Substitute {
        self.deployment.start();
        self.ledger.write_first_generation(&self.deployment);
        let mut older = Substitute::None;
        if self.mistake == Mistake::Older {
            self.deployment.end(SIGTERM);
            older = self.offline(|deployment, state| match state {
                State::Database => {
                    Substitute::Database(database::copy(&deployment.database, "old"))
                }
                _ => {
                    Substitute::Files(files(deployment, state).copy_to(&deployment.dir.join("old")))
                }
            });
            self.deployment.start();
        }
        self.ledger.write_second_generation(&self.deployment);
        older
    }

    /// Runs `action` while ZooKeeper is stopped, if the state is ZooKeeper's.
    fn offline<T>(&mut self, action: impl FnOnce(&Deployment<'_>, State) -> T) -> T {
        if self.state != State::ZooKeeperTree {
            return action(&self.deployment, self.state);
        }
        self.deployment.zookeeper.as_mut().unwrap().kill();
        let result = action(&self.deployment, self.state);
        self.deployment.zookeeper.as_mut().unwrap().restart();
        result
    }

    /// Stops the deployment, changes its state, runs it, and puts the original state back. A
    /// backup from before the mistake is updated meanwhile and must not get worse.
    fn restart_with(&mut self, substitute: &Substitute) -> String {
        let has_backup = self.layout != Layout::Secured;
        if has_backup {
            self.deployment.ok(&["backup", "backup"]);
        }
        let backed_up = self.ledger.snapshot();
        self.deployment.end(SIGTERM);
        let undo = self.apply_mistake(substitute);
        self.deployment.spawn();
        let outcome = self.observe();
        if has_backup {
            self.deployment.dfs(ATTEMPT * 2, &["backup", "backup"]);
        }
        // After a crash, replacing only the database or only its log would be a second mistake.
        let is_half = matches!(self.state, State::MetadataFile | State::Log);
        self.deployment.end(if is_half { SIGTERM } else { SIGKILL });
        self.offline(|_, _| undo());
        if self.state == State::Database {
            database::point_at(&mut self.deployment.nodes[0].args, &self.deployment.database);
        }
        if has_backup {
            backups::verify(&self.deployment, "backup", &backed_up);
        }
        outcome
    }

    fn apply_mistake(&mut self, substitute: &Substitute) -> Box<dyn FnOnce()> {
        let mistake = self.mistake;
        if self.state != State::Database {
            let copy = if let Substitute::Files(files) = substitute { Some(files) } else { None };
            return self.offline(|deployment, state| {
                let aside = deployment.dir.join("original");
                files(deployment, state).apply_mistake(deployment.w, mistake, copy, &aside)
            });
        }
        let original = self.deployment.database.clone();
        let wrong = match (mistake, substitute) {
            (_, Substitute::Database(other)) => other.clone(),
            (Mistake::Missing, _) => database::sibling(&original, "misspelled"),
            (Mistake::Empty, _) => self.deployment.postgresql.as_ref().unwrap().database(),
            (Mistake::BitFlip, _) => {
                let copy = database::copy(&original, "corrupt");
                database::flip_bit(&self.deployment, &copy);
                copy
            }
            _ => {
                database::set_read_only(&original, true);
                return Box::new(move || database::set_read_only(&original, false));
            }
        };
        database::point_at(&mut self.deployment.nodes[0].args, &wrong);
        Box::new(|| ())
    }

    fn lose_power(&mut self, disk: &LoopDisk) -> String {
        self.deployment.end(SIGKILL);
        disk.lose_power();
        "recovered".to_owned()
    }

    /// Fills the disk under a running node, and then restarts the node on the full disk.
    fn fill(&mut self, disk: &LoopDisk) -> String {
        disk.fill();
        self.ledger.try_write(&self.deployment, "on-full-disk", true);
        self.deployment.end(SIGKILL);
        self.deployment.spawn();
        let outcome = self.observe();
        self.deployment.end(SIGKILL);
        disk.free();
        outcome
    }

    /// Runs a second node on a copy of the state, and restarts the original so that the copy gets
    /// a chance to replace it.
    fn run_twice(&mut self) -> String {
        let Scenario { deployment, state, .. } = self;
        let (w, index) = (deployment.w, owner(*state));
        deployment.end(SIGTERM);
        let mut clone = Node::new(&deployment.dir, "clone", deployment.nodes[index].args.clone());
        match state {
            State::Database => {
                database::point_at(&mut clone.args, &database::copy(&deployment.database, "clone"));
            }
            // With a second tree, both name servers are elected for the same database.
            State::ZooKeeperTree => {
                clone.args.iter_mut().filter(|arg| arg.starts_with("--oracle=")).for_each(|arg| {
                    arg.push_str("-clone");
                });
            }
            _ => drop(files(deployment, *state).copy_to(clone.data.parent().unwrap())),
        }
        deployment.start();
        clone.spawn(w);
        pause(CYCLES);
        deployment.nodes[index].end(SIGTERM);
        deployment.nodes[index].spawn(w);
        let outcome = self.observe();
        clone.end(SIGKILL);
        self.deployment.end(SIGKILL);
        outcome
    }

    /// Uses the impaired deployment, and requires that it copes or reports the problem.
    fn observe(&mut self) -> String {
        let Scenario { deployment, ledger, layout, state, mistake } = self;
        // A server that waits for a dependency neither answers nor exits.
        let started = Instant::now();
        while !deployment.answers() && deployment.refusal().is_none() && started.elapsed() < START {
            pause(CYCLES / 8);
        }
        // Undoing the other mistakes replaces state, and with it whatever was written there.
        let must_last = matches!(mistake, Mistake::DiskFull | Mistake::ReadOnly);
        ledger.try_write(deployment, "meanwhile", must_last);
        collect(deployment);
        if *layout == Layout::Secured {
            let listing = deployment.dfs_as("unauthenticated", ATTEMPT, &["ls", "/"]);
            assert!(!listing.status.success(), "an unauthenticated client was admitted");
        }
        // A replaced single server is a valid file system, and no peer knows the original.
        let is_undetectable =
            (*layout, *state, must_last) == (Layout::Single, State::DataDirectory, false);
        wait::until(DEADLINE, "dfs copes or reports the problem", || {
            let deviations = ledger.deviations(deployment, ATTEMPT);
            let errors = deviations.iter().map(|(_, reading)| match reading {
                ReadOutcome::Error(message) => Some(message),
                _ => None,
            });
            match (deployment.reported_problem(), errors.collect::<Option<Vec<_>>>()) {
                (Some(problem), _) => Some(format!("reported: {problem}")),
                (None, Some(errors)) => {
                    Some(errors.first().map_or("coped".into(), |e| format!("reads fail: {e}")))
                }
                (None, None) if is_undetectable => Some("serves the substitute".to_owned()),
                (None, None) => {
                    deployment.w.say(format_args!("health is ok despite {deviations:?}"));
                    pause(CYCLES * 3);
                    None
                }
            }
        })
    }
}
