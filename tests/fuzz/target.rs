//! The shared coverage-guided fuzz target. It runs the decoder that the binary is named after.
//! Inputs derive from valid samples, and most have valid checksums.
#![no_main]

use dfs_decoders::{Decoder, Mutator};
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};

fn decoder() -> Decoder {
    Decoder::named(env!("CARGO_BIN_NAME"))
}

fuzz_target!(|input: &[u8]| decoder().check(input));

fuzz_mutator!(|data: &mut [u8], len: usize, room: usize, seed: u32| {
    // Start from a mutated sample occasionally, and always when the input is empty.
    if len <= 1 || seed % 64 == 0 {
        let new = Mutator::new(&decoder(), seed.into()).next_input();
        if new.len() <= room {
            data[..new.len()].copy_from_slice(&new);
            return new.len();
        }
    }
    let len = fuzzer_mutate(data, len, room);
    if seed % 4 > 0 {
        (decoder().seal)(&mut data[..len]);
    }
    len
});
