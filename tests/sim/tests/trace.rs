//! A seed must replay deterministically.

use std::process::Command;

fn trace(seed: u64) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dfs-sim"));
    let output = command.args(["--seed", &seed.to_string(), "--events"]).output().unwrap();
    let trace = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{trace}");
    trace
}

/// The seeds cover a single server with random faults, a cluster, faults of connections, and sync.
#[test]
fn one_seed_gives_one_trace() {
    let traces = [1, 5, 8, 19, 927].map(|seed| {
        let first = trace(seed);
        assert!(first.lines().count() > 50, "seed {seed} did next to nothing:\n{first}");
        let second = trace(seed);
        let difference = first.lines().zip(second.lines()).find(|(a, b)| a != b);
        assert_eq!(difference, None, "seed {seed}");
        first
    });
    assert!(traces.windows(2).all(|pair| pair[0] != pair[1]));
}

/// The seeds are those of the scenarios `lock-rights`, `lock-rights-lapse` and `lock-rights-restart`.
#[test]
fn simulations_take_locks_under_a_right() {
    for first in [55, 56, 59] {
        let mut seeds = (first..).step_by(64).take(5);
        assert!(seeds.any(|seed| trace(seed).contains("count-cached")), "seed {first}");
    }
}
