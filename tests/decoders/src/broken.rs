//! Generates malformed inputs by mutating valid ones.

use crate::Decoder;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// Boundary values.
const EDGES: [u64; 12] =
    [0, 1, 2, 127, 128, 255, 65_535, 65_536, (1 << 31) - 1, u32::MAX as u64, 1 << 63, u64::MAX];
/// Maximum number of mutations per input.
const CHANGES: usize = 8;
/// Maximum length of a slice that is removed, duplicated or inserted.
const PIECE: usize = 64;

/// Mutates a decoder's valid samples into malformed inputs.
pub struct Mutator {
    samples: Vec<Vec<u8>>,
    seal: fn(&mut [u8]),
    random: StdRng,
}

impl Mutator {
    /// Creates a mutator. The same seed produces the same inputs.
    pub fn new(decoder: &Decoder, seed: u64) -> Mutator {
        let (samples, seal) = ((decoder.samples)(), decoder.seal);
        assert!(!samples.is_empty(), "{} has no samples", decoder.name);
        Mutator { samples, seal, random: StdRng::seed_from_u64(seed) }
    }

    /// Returns a random valid sample, unmodified.
    pub fn sample(&mut self) -> Vec<u8> {
        self.samples[self.random.random_range(0..self.samples.len())].clone()
    }

    /// Returns the next malformed input. Three in four have valid checksums.
    pub fn next_input(&mut self) -> Vec<u8> {
        let mut input = self.sample();
        for _ in 0..self.random.random_range(1..=CHANGES) {
            self.change(&mut input);
        }
        if self.random.random_range(0..4) > 0 {
            (self.seal)(&mut input);
        }
        input
    }

    fn change(&mut self, input: &mut Vec<u8>) {
        // Favor the start of the input, where most formats have their header.
        let len = match self.random.random_range(0..3) {
            0 => input.len().min(PIECE),
            _ => input.len(),
        };
        let at = self.random.random_range(0..=len);
        let piece = at..(at + self.random.random_range(0..PIECE)).min(input.len());
        let edge = EDGES[self.random.random_range(0..EDGES.len())].to_le_bytes();
        match self.random.random_range(0..8) {
            0 => input.truncate(at),
            1 => drop(input.drain(piece)),
            2 => input.extend_from_within(piece),
            3 => {
                let other = self.sample();
                let from = self.random.random_range(0..=other.len());
                let taken = other[from..(from + PIECE).min(other.len())].iter().copied();
                input.splice(piece, taken);
            }
            4 => {
                let width = 1 << self.random.random_range(0..4);
                let over = (at + width).min(input.len());
                input.splice(at..over, edge[..width].iter().copied());
            }
            5 => input.insert(at, self.random.next_u32() as u8),
            _ if at < input.len() => input[at] ^= 1 << self.random.random_range(0..8),
            _ => input.push(self.random.next_u32() as u8),
        }
    }
}
