//! Runs every decoder briefly on malformed inputs.
//!
//! `SEED=N cargo test --workspace --test decoders -- NAME` reproduces a failure, and
//! `FUZZ_SECONDS=N` sets the duration. For coverage-guided fuzzing, see `tests/fuzz/`.

use dfs_decoders::{ALL, Decoder, Mutator};
use rand::TryRng;
use rand::rngs::SysRng;
use std::time::{Duration, Instant};

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

fn holds_for_broken_inputs(name: &str) {
    let decoder = Decoder::named(name);
    for sample in (decoder.samples)() {
        assert!((decoder.read)(&sample).is_ok(), "a valid input was rejected: {sample:x?}");
        decoder.check(&sample);
    }
    let seed = number("SEED").unwrap_or_else(|| SysRng.try_next_u64().expect("a number"));
    println!("SEED={seed} cargo test --workspace --test decoders -- {name}");
    let mut mutator = Mutator::new(&decoder, seed);
    let until = Instant::now() + Duration::from_secs(number("FUZZ_SECONDS").unwrap_or(1));
    let mut inputs = 0;
    while Instant::now() < until {
        decoder.check(&mutator.next_input());
        inputs += 1;
    }
    println!("{inputs} inputs");
}

macro_rules! decoders {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            holds_for_broken_inputs(stringify!($name));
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

decoders! {
    message value body acl glob holder invitation mounts options pins source answer log object journal slots deferred manifest metadata index
}
