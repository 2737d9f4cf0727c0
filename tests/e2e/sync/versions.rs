//! Machines of a user other than root change one tree, edit the ignore rules and make parts
//! read-only, while the server and the directories are restored from backups. All converge, and
//! every saved version stays recoverable.

use super::machine::{LIMIT, Machine, USER};
use super::rollback::Servers;
use super::{differences, tree};
use dfs_tests::world::{self, World};
use dfs_tests::{shell, sizes, sys};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::time::{Duration, Instant};

const MACHINES: usize = 3;
const CHANGES_PER_PHASE: usize = 40;
const DIRECTORIES: [&str; 3] = ["d", "d/e", "build"];
const FILES: [&str; 8] = ["a", "b.log", "d/a", "d/b.log", "d/e/a", "d/e/b", "build/a", "build/b"];
const RULES: [&str; 5] = ["", "*.log\n", "build/\n", "d/e\n*.log\n!d/b.log\n", "a\n"];

/// The contents of files. Each version has its own.
type Versions = BTreeSet<Vec<u8>>;

struct Scenario<'w> {
    w: &'w World,
    random: StdRng,
    machines: Vec<Machine<'w>>,
    saved: Versions,
    /// The versions that all machines had at some time.
    shared: Versions,
    /// For each machine, the versions that its user replaced or deleted.
    discarded: [Versions; MACHINES],
    /// For each machine, the versions that a restore of its directory destroyed.
    destroyed: [Versions; MACHINES],
}

#[test]
fn sync_converges_across_restores_and_rule_changes() {
    world::run(Duration::from_secs(600), |w| {
        let mut servers = Servers::new(w);
        let address = servers.address.to_string();
        let machines = (0..MACHINES).map(|n| Machine::new(w, &format!("m{n}"), &address)).collect();
        let mut scenario = Scenario {
            w,
            random: w.random(1),
            machines,
            saved: Versions::new(),
            shared: Versions::new(),
            discarded: Default::default(),
            destroyed: Default::default(),
        };
        for machine in &mut scenario.machines {
            machine.sh(&format!("cd dir; mkdir {}", DIRECTORIES.join(" ")));
            machine.start("");
        }
        let (started, mut round) = (Instant::now(), 0);
        while round == 0 || started.elapsed() < sizes::syncing() {
            round += 1;
            scenario.change();
            servers.backup(&format!("backup{round}"));
            scenario.change();
            // In the middle of the transfers.
            servers.restore(&format!("backup{round}"));
            scenario.change();
            scenario.converge();
            scenario.restore_directory(round % MACHINES);
            scenario.converge();
        }
        w.say(format!("{round} rounds, {} versions", scenario.saved.len()));
    });
}

impl Scenario<'_> {
    fn change(&mut self) {
        for _ in 0..CHANGES_PER_PHASE {
            let number = self.random.random_range(0..MACHINES);
            let dir = self.machines[number].at("");
            let [path, other] = [0; 2].map(|_| dir.join(FILES.choose(&mut self.random).unwrap()));
            match self.random.random_range(0..20) {
                0..10 => self.save(number, &path),
                10..13 => self.delete(number, &path),
                13..15 => drop(sys::rename_noreplace(&path, &other)),
                15..17 => {
                    let path = dir.join(DIRECTORIES.choose(&mut self.random).unwrap());
                    let mode = *[0o555, 0o755].choose(&mut self.random).unwrap();
                    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
                }
                17..19 => {
                    let rules = RULES.choose(&mut self.random).unwrap();
                    self.write_spare(rules.as_bytes(), 0o644);
                    fs::rename(self.w.dir().join("spare"), dir.join(".dfsignore")).unwrap();
                }
                _ => {
                    self.machines[number].kill();
                    self.machines[number].start("");
                }
            }
            // At the pace of a user, so that changes meet the daemons in every state.
            std::thread::park_timeout(Duration::from_millis(self.random.random_range(0..200)));
        }
    }

    fn write_spare(&self, content: &[u8], mode: u32) {
        let spare = self.w.dir().join("spare");
        fs::write(&spare, content).unwrap();
        fs::set_permissions(&spare, Permissions::from_mode(mode)).unwrap();
        chown(&spare, Some(USER), Some(USER)).unwrap();
    }

    /// Replaces a file atomically, so that the version that the user discards is known.
    fn save(&mut self, machine: usize, path: &Path) {
        let content = format!("version {:06}\n", self.saved.len()).into_bytes();
        let mode = *[0o444, 0o644].choose(&mut self.random).unwrap();
        self.write_spare(&content, mode);
        let spare = self.w.dir().join("spare");
        if sys::exchange(&spare, path).is_ok() {
            self.discarded[machine].insert(fs::read(&spare).unwrap());
            self.saved.insert(content);
        } else if sys::rename_noreplace(&spare, path).is_ok() {
            self.saved.insert(content);
            return;
        }
        fs::remove_file(spare).unwrap();
    }

    fn delete(&mut self, machine: usize, path: &Path) {
        let spare = self.w.dir().join("spare");
        if sys::rename_noreplace(path, &spare).is_ok() {
            self.discarded[machine].insert(fs::read(&spare).unwrap());
            fs::remove_file(spare).unwrap();
        }
    }

    /// Backs up a directory, makes changes, and then puts the backup in its place.
    fn restore_directory(&mut self, number: usize) {
        let home = self.machines[number].home.clone();
        self.machines[number].kill();
        shell::script(LIMIT, &home, "cp -a dir backup");
        self.machines[number].start("");
        self.change();
        self.converge();
        self.machines[number].kill();
        let before = versions(&self.machines[number], true);
        shell::script(LIMIT, &home, "rm -r dir; mv backup dir");
        let after = versions(&self.machines[number], true);
        self.destroyed[number].extend(before.difference(&after).cloned());
        self.machines[number].start("");
    }

    /// Lifts the rules, waits until all machines are equal, and checks the versions.
    fn converge(&mut self) {
        let started = Instant::now();
        loop {
            let mut pending = Vec::new();
            for machine in &self.machines {
                machine.sh("rm -f dir/.dfsignore*");
                let status = machine.status();
                if status.starts_with("stopped") {
                    machine.sync("--confirm");
                }
                pending.extend((!status.starts_with("in step")).then_some(status));
            }
            let trees: Vec<_> = self.machines.iter().map(|one| tree(&one.at(""))).collect();
            pending.extend((1..MACHINES).flat_map(|n| differences(n, &trees[n], &trees[0])));
            if pending.is_empty() && !trees[0].keys().any(|path| path.starts_with(b".dfsignore")) {
                break;
            }
            assert!(started.elapsed() < LIMIT, "{pending:#?}");
            std::thread::park_timeout(Duration::from_millis(200));
        }
        self.check();
    }

    fn check(&mut self) {
        let text = |version: &Vec<u8>| String::from_utf8_lossy(version).into_owned();
        let current = versions(&self.machines[0], false);
        let is_discarded =
            |version: &Vec<u8>| self.discarded.iter().any(|all| all.contains(version));
        let lost = self.saved.iter().filter(|one| !current.contains(*one) && !is_discarded(one));
        assert_eq!(lost.map(text).collect::<Vec<_>>(), [""; 0], "no user discarded these versions");
        for (number, machine) in self.machines.iter().enumerate() {
            let present = versions(machine, true);
            let explanations = [&present, &self.discarded[number], &self.destroyed[number]];
            let lost =
                self.shared.iter().filter(|one| !explanations.iter().any(|all| all.contains(*one)));
            assert_eq!(
                lost.map(text).collect::<Vec<_>>(),
                [""; 0],
                "machine {number} kept no copy"
            );
        }
        self.shared.extend(current.intersection(&self.saved).cloned());
    }
}

/// The versions in the directory of a machine, optionally with its kept files.
fn versions(machine: &Machine<'_>, with_kept: bool) -> Versions {
    let mut all: Versions = tree(&machine.at("")).into_values().map(|(_, bytes)| bytes).collect();
    if with_kept {
        all.extend(tree(&machine.at(".dfs-sync/kept")).into_values().map(|(_, bytes)| bytes));
    }
    all
}
