//! Runs every decoder briefly on malformed inputs.
//!
//! `DFS_SEED=N` selects other inputs, and `FUZZ_SECONDS=N` continues with more of them for that
//! long. For coverage-guided fuzzing, see `tests/fuzz/`.

use dfs_decoders::{ALL, Decoder, Mutator};
use std::time::{Duration, Instant};

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

fn holds_for_broken_inputs(name: &str, count: u64) {
    let decoder = Decoder::named(name);
    for sample in (decoder.samples)() {
        assert!((decoder.read)(&sample).is_ok(), "a valid input was rejected: {sample:x?}");
        decoder.check(&sample);
    }
    let seed = number("DFS_SEED").unwrap_or(1);
    println!("DFS_SEED={seed} cargo test --workspace --test decoders -- {name}");
    let mut mutator = Mutator::new(&decoder, seed);
    let until = Instant::now() + Duration::from_secs(number("FUZZ_SECONDS").unwrap_or(0));
    let mut inputs = 0;
    while inputs < count || Instant::now() < until {
        decoder.check(&mutator.next_input());
        inputs += 1;
    }
    println!("{inputs} inputs");
}

macro_rules! decoders {
    ($($name:ident: $count:literal,)*) => {
        $(#[test]
        fn $name() {
            holds_for_broken_inputs(stringify!($name), $count);
        })*

        #[test]
        fn every_decoder_is_tested_and_fuzzed() {
            let names: Vec<&str> = ALL.iter().map(|decoder| decoder.name).collect();
            assert_eq!(names, [$(stringify!($name)),*]);
            let manifest = include_str!("../../fuzz/Cargo.toml");
            let fuzzed: Vec<&str> = manifest
                .split("[[bin]]\nname = \"")
                .skip(1)
                .filter_map(|bin| bin.split('"').next())
                .collect();
            assert_eq!(names, fuzzed);
        }
    };
}

// The number of inputs for each decoder, which takes under a second in a debug build.
decoders! {
    message: 25_000,
    value: 30_000,
    body: 12_000,
    acl: 40_000,
    glob: 3_000,
    holder: 30_000,
    invitation: 40_000,
    mounts: 20_000,
    options: 9_000,
    pins: 35_000,
    quantity: 30_000,
    source: 25_000,
    answer: 20_000,
    log: 200,
    object: 1_800,
    journal: 150,
    slots: 100,
    deferred: 3_000,
    manifest: 6_000,
    metadata: 100,
    index: 200,
}
