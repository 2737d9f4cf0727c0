//! The command line.

use crate::scenario::Scenario;
use crate::seeds::Seeds;
use dfs_core::planted::Fault;
use lexopt::prelude::*;
use std::num::NonZeroU64;
use std::time::Duration;

/// The help text.
pub const HELP: &str = "\
Usage: scripts/sim [--seed N [--events] | --seeds N | --minutes N] [OPTION...]
  --seed N         Run one simulation; with --events, print all its events
  --seeds N        Run N simulations, and fail if fewer ran (default: 200)
  --minutes N      Run simulations with new seeds for N minutes
  --from N         Start with this seed (default: 1)
  --scenario NAME  Run only the seeds of one scenario
  --jobs N         Run N simulations at a time (default: one per processor)
  --planted FAULT  Plant a fault that the simulation should find. `all` looks for each fault,
                   starting with its seed in tests/sim/planted.txt, for at most --minutes each (10)
The same seed always gives the same simulation. The seeds in tests/sim/regressions.txt and those that
failed in the previous run are run first.";

/// Default time limit for finding each planted fault.
const FIND_WITHIN: Duration = Duration::from_secs(600);

/// The command.
#[derive(Debug, PartialEq, Eq)]
pub enum Options {
    Help,
    One {
        seed: u64,
        events: bool,
        planted: Option<Fault>,
    },
    Many(Seeds),
    /// Find every planted fault, each within this time.
    FindAll {
        time: Duration,
        jobs: usize,
    },
}

/// Reads the arguments of this process.
pub fn parse() -> Result<Options, lexopt::Error> {
    read(lexopt::Parser::from_env())
}

fn read(mut args: lexopt::Parser) -> Result<Options, lexopt::Error> {
    let (mut seed, mut events, mut seeds, mut from, mut time) = (None, false, None, None, None);
    let (mut planted, mut all, mut scenario, mut jobs) = (None, false, None, None);
    while let Some(arg) = args.next()? {
        match arg {
            Long("seed") => seed = Some(args.value()?.parse()?),
            Long("events") => events = true,
            Long("seeds") => seeds = Some(args.value()?.parse::<NonZeroU64>()?),
            Long("scenario") => scenario = Some(scenario_named(&args.value()?.string()?)?),
            Long("jobs") => jobs = Some(args.value()?.parse()?),
            Long("from") => from = Some(args.value()?.parse()?),
            Long("minutes") => {
                time = Some(Duration::from_secs(60 * args.value()?.parse::<NonZeroU64>()?.get()));
            }
            Long("planted") => {
                let name = args.value()?.string()?;
                all = name == "all";
                planted = Fault::ALL.iter().copied().find(|fault| format!("{fault:?}") == name);
                if !all && planted.is_none() {
                    return Err(format!("no such fault: {name}\n{}", faults()).into());
                }
            }
            Short('h') | Long("help") => return Ok(Options::Help),
            other => return Err(other.unexpected()),
        }
    }
    if let Some(seed) = seed {
        return Ok(Options::One { seed, events, planted });
    }
    // A timed run starts from the clock, so that it tries new seeds.
    let new = || std::time::UNIX_EPOCH.elapsed().map_or(1, |since| since.as_secs() * 1000);
    let first = from.unwrap_or_else(|| if time.is_some() { new() } else { 1 });
    let jobs = jobs.or(std::thread::available_parallelism().ok()).map_or(1, usize::from);
    if all {
        return Ok(Options::FindAll { time: time.unwrap_or(FIND_WITHIN), jobs });
    }
    let count = seeds.map(u64::from).or(time.is_none().then_some(200));
    Ok(Options::Many(Seeds { first, count, time, scenario, planted, jobs }))
}

fn scenario_named(name: &str) -> Result<&'static str, String> {
    let known = || Vec::from_iter(Scenario::names()).join(", ");
    let scenario = Scenario::names().find(|known| *known == name);
    scenario.ok_or_else(|| format!("no such scenario: {name}; choose from {}", known()))
}

/// The list of faults that can be planted.
fn faults() -> String {
    let line = |fault: &Fault| format!("  {fault:?}: {}", fault.what().trim_end_matches('.'));
    Fault::ALL.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_select_the_seeds() {
        let read =
            |args: &[&str]| read(lexopt::Parser::from_args(["--jobs", "1"].iter().chain(args)));
        let many = |first, count| {
            Options::Many(Seeds {
                first,
                count: Some(count),
                time: None,
                scenario: None,
                planted: None,
                jobs: 1,
            })
        };
        assert_eq!(read(&[]).unwrap(), many(1, 200));
        assert_eq!(read(&["--seeds", "5", "--from", "7"]).unwrap(), many(7, 5));
        let one = Options::One { seed: 9, events: true, planted: None };
        assert_eq!(read(&["--seed", "9", "--events"]).unwrap(), one);
        let one = Options::One { seed: 9, events: false, planted: Some(Fault::NoFencing) };
        assert_eq!(read(&["--planted", "NoFencing", "--seed", "9"]).unwrap(), one);
        let all = Options::FindAll { time: FIND_WITHIN, jobs: 1 };
        assert_eq!(read(&["--planted", "all"]).unwrap(), all);
        assert!(read(&["--planted", "None"]).is_err());
        let Options::Many(Seeds { time, count, .. }) = read(&["--minutes", "2"]).unwrap() else {
            panic!()
        };
        assert_eq!((time, count), (Some(Duration::from_secs(120)), None));
        assert!(read(&["--seeds", "0"]).is_err() && read(&["--scenario", "none"]).is_err());
        assert!(read(&["--sead", "9"]).is_err() && read(&["--seed", "x"]).is_err());
    }
}
