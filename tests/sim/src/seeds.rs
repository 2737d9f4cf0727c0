//! Runs many simulations, each in its own process so that they share no random state.

use crate::scenario::Scenario;
use dfs_core::planted::Fault;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;
use std::process::{Child, Command, ExitCode};
use std::thread;
use std::time::{Duration, Instant};

const REGRESSIONS: &str = include_str!("../regressions.txt");
const PLANTED: &str = include_str!("../planted.txt");
/// A simulation that takes longer is considered stuck.
const STUCK: Duration = Duration::from_secs(120);
/// Maximum number of failures that are shown.
const SHOWN: usize = 5;
const LOOK: Duration = Duration::from_millis(5);

struct LiveProcesses {
    seed: u64,
    child: Child,
    /// Its output. A pipe would block a simulation that prints a lot.
    output: File,
    since: Instant,
}

/// Which simulations are run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seeds {
    pub first: u64,
    /// The number that must run; `None` for as many as the time allows.
    pub count: Option<u64>,
    /// No simulation starts after this time.
    pub time: Option<Duration>,
    /// Seeds of other scenarios are skipped.
    pub scenario: Option<&'static str>,
    /// The fault to plant.
    pub planted: Option<Fault>,
    /// The number of concurrent simulations.
    pub jobs: usize,
}

/// The result of a batch of simulations.
struct Outcome {
    done: u64,
    /// The seeds that failed.
    failed: Vec<u64>,
}

/// Runs simulations, starting with those that failed before, and shows those that fail.
pub fn run(seeds: Seeds) -> ExitCode {
    match try_run(seeds) {
        Ok(outcome) => {
            let (first, failed) = (seeds.first, outcome.failed.len());
            println!("{} simulations from seed {first} on, {failed} failed", outcome.done);
            if let Some(count) = seeds.count.filter(|count| outcome.done < *count) {
                println!("{count} simulations were requested");
            }
            if outcome.is_success(seeds.count) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => cannot(&error),
    }
}

impl Outcome {
    fn is_success(&self, requested: Option<u64>) -> bool {
        self.failed.is_empty() && self.done >= requested.unwrap_or(1)
    }
}

fn try_run(seeds: Seeds) -> io::Result<Outcome> {
    let show = |failure: &str| println!("{failure}");
    if seeds.planted.is_some() {
        return seeds.run(seeds.all(), SHOWN, show);
    }
    let kept = std::env::current_exe()?.with_extension("failed");
    let previous = std::fs::read_to_string(&kept).unwrap_or_default();
    let earlier: BTreeSet<_> =
        listed(REGRESSIONS).chain(listed(&previous)).map(|(seed, _)| seed).collect();
    let earlier = earlier.into_iter().filter(|seed| seeds.includes(*seed));
    let again = Seeds { time: None, ..seeds }.run(earlier, usize::MAX, show)?;
    let mut outcome = seeds.run(seeds.all(), SHOWN, show)?;
    outcome.failed.extend(again.failed);
    outcome.failed.sort_unstable();
    outcome.failed.dedup();
    let failed = outcome.failed.iter().map(|seed| format!("{seed}\n"));
    std::fs::write(&kept, failed.collect::<String>())?;
    Ok(outcome)
}

/// The lines of a list that begin with a seed, and the rest of each line.
fn listed(list: &str) -> impl Iterator<Item = (u64, &str)> {
    let lines = list.lines().map(|line| line.split_once(' ').unwrap_or((line, "")));
    lines.filter_map(|(seed, rest)| Some((seed.parse().ok()?, rest)))
}

/// The seed that found a planted fault when the list was last updated.
fn recorded(fault: Fault) -> Option<u64> {
    listed(PLANTED).find(|(_, name)| *name == format!("{fault:?}")).map(|(seed, _)| seed)
}

/// Plants each known fault in turn, and searches for a simulation that detects it.
pub fn find_all(time: Duration, jobs: usize) -> ExitCode {
    let mut missed = 0;
    for fault in Fault::ALL {
        let since = Instant::now();
        let found = match find(*fault, time, jobs) {
            Ok(Some(seed)) => format!("found by seed {seed} ({})", Scenario::of(seed).name),
            Ok(None) => {
                missed += 1;
                "not found".to_owned()
            }
            Err(error) => return cannot(&error),
        };
        println!("{fault:?}: {found}, {} s", since.elapsed().as_secs());
    }
    println!("{} faults, {missed} not found", Fault::ALL.len());
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// A simulation that fails with the fault, and not without it. A change of the code can change
/// what the recorded seed does, so the search continues in its scenario.
fn find(fault: Fault, time: Duration, jobs: usize) -> io::Result<Option<u64>> {
    let (since, mut first) = (Instant::now(), recorded(fault).unwrap_or(1));
    let scenario = recorded(fault).map(|seed| Scenario::of(seed).name);
    while let Some(left) = time.checked_sub(since.elapsed()) {
        let seeds =
            Seeds { first, count: None, time: Some(left), scenario, planted: Some(fault), jobs };
        for seed in seeds.run(seeds.all(), 1, |_| {})?.failed {
            let unplanted = Seeds { time: None, planted: None, ..seeds };
            if unplanted.run([seed].into_iter(), 1, |_| {})?.failed.is_empty() {
                return Ok(Some(seed));
            }
            first = first.max(seed + 1);
        }
    }
    Ok(None)
}

fn cannot(error: &io::Error) -> ExitCode {
    eprintln!("dfs-sim: cannot run a simulation: {error}");
    ExitCode::from(2)
}

impl Seeds {
    fn includes(self, seed: u64) -> bool {
        self.scenario.is_none_or(|name| Scenario::of(seed).name == name)
    }

    fn all(self) -> impl Iterator<Item = u64> {
        let count = self.count.map_or(usize::MAX, |count| count as usize);
        (self.first..=u64::MAX).filter(move |seed| self.includes(*seed)).take(count)
    }

    /// Runs `seeds` until `most` have failed, and passes each failure to `show`.
    fn run(
        self,
        mut seeds: impl Iterator<Item = u64>,
        most: usize,
        show: impl Fn(&str),
    ) -> io::Result<Outcome> {
        let (started, program) = (Instant::now(), std::env::current_exe()?);
        let mut running = Vec::new();
        let mut result = Outcome { done: 0, failed: Vec::new() };
        loop {
            let in_time = self.time.is_none_or(|time| started.elapsed() < time);
            let goes_on = result.failed.len() < most && in_time && running.len() < self.jobs;
            if goes_on && let Some(seed) = seeds.next() {
                running.push(self.start(&program, seed)?);
                continue;
            }
            if running.is_empty() {
                return Ok(result);
            }
            let mut left = Vec::new();
            for mut one in running {
                let Some(ended) = one.ended()? else {
                    left.push(one);
                    continue;
                };
                result.done += 1;
                if let Some(failure) = ended {
                    show(&failure);
                    result.failed.push(one.seed);
                }
            }
            running = left;
            thread::sleep(LOOK);
        }
    }

    fn start(self, program: &Path, seed: u64) -> io::Result<LiveProcesses> {
        let output = tempfile::tempfile()?;
        let mut command = Command::new(program);
        command.args(["--seed", &seed.to_string()]).stdout(output.try_clone()?);
        if let Some(fault) = self.planted {
            command.args(["--planted", &format!("{fault:?}")]);
        }
        Ok(LiveProcesses { seed, child: command.spawn()?, output, since: Instant::now() })
    }
}

impl LiveProcesses {
    /// `None` while it runs. Afterwards, its failure report if it failed.
    fn ended(&mut self) -> io::Result<Option<Option<String>>> {
        if self.since.elapsed() > STUCK {
            self.child.kill()?;
            self.child.wait()?;
            return Ok(Some(Some(format!("seed {}: does not end", self.seed))));
        }
        let Some(status) = self.child.try_wait()? else { return Ok(None) };
        let mut output = String::new();
        self.output.rewind()?;
        self.output.read_to_string(&mut output)?;
        if !status.success() && output.is_empty() {
            output = format!("seed {}: {status}", self.seed);
        }
        Ok(Some((!status.success()).then_some(output)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_fails_if_fewer_seeds_ran_than_requested() {
        let outcome = |done| Outcome { done, failed: Vec::new() };
        assert!(outcome(5).is_success(Some(5)) && outcome(1).is_success(None));
        assert!(!outcome(4).is_success(Some(5)) && !outcome(0).is_success(None));
        assert!(!Outcome { done: 5, failed: vec![3] }.is_success(Some(5)));
    }

    #[test]
    fn lists_have_only_seeds_and_comments() {
        for list in [REGRESSIONS, PLANTED] {
            let entries = list.lines().filter(|line| !line.starts_with('#'));
            assert_eq!(entries.count(), listed(list).count());
        }
    }
}
