//! A deterministic simulator: runs dfs servers and clients on simulated machines.
//!
//! A seed selects the workload and the faults (`scenario`). Programs call a model of the kernel
//! (`program`, `kernel`) on top of the real client. `history` checks their results, and
//! `invariants` and `storage` check the state. The same seed always gives the same trace.

mod bucket;
mod cli;
mod cluster;
mod disk;
mod fault;
mod history;
mod invariants;
mod journal;
mod kernel;
mod machine;
mod mix;
mod network;
mod program;
mod scenario;
mod seeds;
mod server;
mod simulation;
mod single;
mod storage;
mod sync;
mod world;

use cli::Options;
use std::process::ExitCode;
use std::sync::Mutex;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Why a simulation failed.
#[derive(Debug)]
pub struct Failure {
    text: String,
    /// The events that are relevant to the failure.
    events: Vec<String>,
    all: Vec<String>,
}

impl Failure {
    /// The number of last events that are shown.
    const SHOWN: usize = 40;

    /// A failure at the end of the log `all`.
    fn after(text: String, all: Vec<String>) -> Failure {
        Failure { text, events: all[all.len().saturating_sub(Failure::SHOWN)..].to_vec(), all }
    }
}

/// The first panic on any machine. A task's panic would otherwise go unnoticed.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

fn panicked() -> Option<String> {
    PANIC.lock().expect("no panic under this lock").clone()
}

fn main() -> ExitCode {
    match cli::parse() {
        Ok(Options::Help) => {
            println!("{}", cli::HELP);
            ExitCode::SUCCESS
        }
        Ok(Options::One { seed, events, planted }) => {
            planted.into_iter().for_each(dfs_core::planted::plant);
            run(seed, events)
        }
        Ok(Options::Many(seeds)) => seeds::run(seeds),
        Ok(Options::FindAll { time, jobs }) => seeds::find_all(time, jobs),
        Err(error) => {
            eprintln!("dfs-sim: {error}\n{}", cli::HELP);
            ExitCode::from(2)
        }
    }
}

/// Enables logging if `DFS_LOG` is set. `EnvFilter` is avoided because it consumes random numbers,
/// which would change the simulation.
fn log() {
    let Ok(filter) = std::env::var("DFS_LOG") else { return };
    let filter: Targets = filter.parse().expect("DFS_LOG must be LEVEL or MODULE=LEVEL,...");
    let layer = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    tracing_subscriber::registry().with(layer).with(filter).init();
}

/// Runs one simulation. A process can run only one.
fn run(seed: u64, events: bool) -> ExitCode {
    log();
    std::panic::set_hook(Box::new(|panic| {
        PANIC.lock().expect("no panic under this lock").get_or_insert(panic.to_string());
    }));
    match simulation::run(seed) {
        Ok(log) => {
            if events {
                log.iter().for_each(|event| println!("{event}"));
            }
            let sum = crc32c::crc32c(log.concat().as_bytes());
            println!("seed {seed}: {} events, {sum:08x}", log.len());
            ExitCode::SUCCESS
        }
        Err(failure) => {
            println!("seed {seed}: {}", failure.text);
            let shown = if events { failure.all } else { failure.events };
            shown.iter().for_each(|event| println!("    {event}"));
            println!("again: scripts/sim --seed {seed}");
            ExitCode::FAILURE
        }
    }
}
