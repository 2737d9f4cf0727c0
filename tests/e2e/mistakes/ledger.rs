//! The acknowledged files of a cell, and their comparison with what a server returns.

use super::deployment::{ATTEMPT, DEADLINE, Deployment, pause};
use dfs_tests::shell;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Inline data, one object, and a file that spans two file stores.
const SIZES: [usize; 3] = [60_000, 200_000, (4 << 20) + 100_000];

/// The result of reading one file. Bytes that were never written fail the cell immediately.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    Current,
    /// An earlier version, or no file where there should be one.
    Outdated,
    /// The command failed with this message.
    Error(String),
    TimedOut,
}

pub struct Ledger {
    /// All versions of each file, the current one last. `None`: the file does not exist.
    files: BTreeMap<String, Vec<Option<Vec<u8>>>>,
    /// The prefix of all names, which distinguishes the files of two file systems.
    prefix: &'static str,
    random: StdRng,
}

impl Ledger {
    pub fn new(prefix: &'static str, random: StdRng) -> Ledger {
        Ledger { files: BTreeMap::new(), prefix, random }
    }

    /// The files as of now, for comparing a backup later.
    pub fn snapshot(&self) -> Ledger {
        let random = StdRng::seed_from_u64(0);
        Ledger { files: self.files.clone(), prefix: self.prefix, random }
    }

    /// Writes the files that an older copy of a state knows.
    pub fn write_first_generation(&mut self, to: &Deployment<'_>) {
        for (name, size) in ["inline", "replaced", "striped"].into_iter().zip(SIZES) {
            self.write(to, name, size);
        }
        self.write(to, "removed", SIZES[1]);
    }

    /// Adds, replaces and removes files.
    pub fn write_second_generation(&mut self, to: &Deployment<'_>) {
        // A removal becomes durable with the next write, so it comes first.
        let path = format!("/{}-removed", self.prefix);
        to.ok(&["rm", &path]);
        self.files.get_mut(&path).expect("the first generation has it").push(None);
        for (name, size) in ["new-inline", "replaced", "new-striped"].into_iter().zip(SIZES) {
            self.write(to, name, size);
        }
    }

    /// Writes a file, which must succeed.
    pub fn write(&mut self, to: &Deployment<'_>, name: &str, size: usize) {
        let (path, content) = self.stage(to, name, size);
        to.ok(&["put", "staged", &path]);
        self.files.entry(path).or_insert_with(|| vec![None]).push(Some(content));
    }

    /// Tries to write a new file. If that succeeds and `must_last`, it has to read back later.
    pub fn try_write(&mut self, to: &Deployment<'_>, name: &str, must_last: bool) -> bool {
        let (path, content) = self.stage(to, name, SIZES[1]);
        let acknowledged = to.dfs(ATTEMPT, &["put", "staged", &path]).status.success();
        if acknowledged && must_last {
            self.files.insert(path, vec![None, Some(content)]);
        }
        acknowledged
    }

    fn stage(&mut self, to: &Deployment<'_>, name: &str, size: usize) -> (String, Vec<u8>) {
        let mut content = vec![0; size];
        self.random.fill_bytes(&mut content);
        std::fs::write(to.dir.join("staged"), &content).unwrap();
        (format!("/{}-{name}", self.prefix), content)
    }

    /// Reads all files concurrently and returns those that are not current.
    pub fn deviations(&self, from: &Deployment<'_>, limit: Duration) -> Vec<(&str, ReadOutcome)> {
        std::thread::scope(|scope| {
            let start = |(path, versions): (_, &Vec<_>)| {
                let versions = versions.clone();
                (path, scope.spawn(move || read(from, limit, path, &versions)))
            };
            let files = self.files.iter().map(|(path, versions)| (path.as_str(), versions));
            let readers: Vec<_> = files.map(start).collect();
            let readings = readers.into_iter().map(|(path, reader)| (path, reader.join().unwrap()));
            readings.filter(|(_, reading)| *reading != ReadOutcome::Current).collect()
        })
    }

    /// Requires that all files read back. Reads may fail while file stores are still joining.
    pub fn verify(&self, from: &Deployment<'_>, when: &str) {
        let started = Instant::now();
        loop {
            let deviations = self.deviations(from, DEADLINE / 3);
            if deviations.is_empty() {
                return;
            }
            let is_lost = deviations.iter().any(|(_, reading)| *reading == ReadOutcome::Outdated);
            assert!(!is_lost && started.elapsed() < DEADLINE, "{when}: {deviations:#?}");
            pause(Duration::from_millis(500));
        }
    }
}

fn read(
    from: &Deployment<'_>,
    limit: Duration,
    path: &str,
    versions: &[Option<Vec<u8>>],
) -> ReadOutcome {
    let output = from.dfs(limit, &["cat", path]);
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let is_prefix = versions.iter().flatten().any(|version| version.starts_with(&output.stdout));
    assert!(is_prefix, "{path}: wrong bytes were served ({})", output.status);
    let found = match output.status.code() {
        Some(0) => Some(output.stdout),
        Some(1) if message.starts_with(&format!("dfs: {path}: no such file")) => None,
        Some(1) => return ReadOutcome::Error(message),
        None | Some(137) => return ReadOutcome::TimedOut,
        Some(_) => panic!("dfs cat {path}: {}", shell::describe(&output)),
    };
    assert!(versions.contains(&found), "{path}: a truncated file was served without an error");
    if versions.last() == Some(&found) { ReadOutcome::Current } else { ReadOutcome::Outdated }
}
