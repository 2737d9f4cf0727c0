//! An incrementally updated digest of a large set. Equal sets have equal digests, and comparing the
//! parts narrows down a difference.

use super::placement::{hash_of, mix_bits};

/// Number of parts. Items are assigned to them by a hash of the name.
pub const PARTS: usize = 256;

/// A digest of a set. Stores use it to synchronize their tombstones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest(Vec<u64>);

impl Default for Digest {
    fn default() -> Digest {
        Digest(vec![0; PARTS])
    }
}

/// Hashes a name and a number into 64 bits.
fn hash(name: &str, born: u64) -> u64 {
    mix_bits(hash_of(name) ^ mix_bits(born))
}

/// The part that a name belongs to.
pub fn part_of(name: &str) -> usize {
    hash_of(name) as usize % PARTS
}

impl Digest {
    /// Adds an item.
    pub fn add(&mut self, name: &str, born: u64) {
        let part = &mut self.0[part_of(name)];
        *part = part.wrapping_add(hash(name, born));
    }

    /// Removes an item that is in the set.
    pub fn remove(&mut self, name: &str, born: u64) {
        let part = &mut self.0[part_of(name)];
        *part = part.wrapping_sub(hash(name, born));
    }

    /// A hash of the whole set.
    pub fn root(&self) -> u64 {
        self.0.iter().fold(0, |root, part| mix_bits(root ^ part))
    }

    /// The parts, for a peer whose root differs.
    pub fn parts(&self) -> &[u64] {
        &self.0
    }

    /// The indexes of the parts that differ from a peer's.
    pub fn differing(&self, others: &[u64]) -> Vec<usize> {
        let other = |part| others.get(part).copied().unwrap_or_default();
        (0..PARTS).filter(|part| self.0[*part] != other(*part)).collect()
    }
}

#[test]
fn digest_tells_which_part_of_a_set_differs() {
    let (mut a, mut b) = (Digest::default(), Digest::default());
    (0..1000).for_each(|i| a.add(&format!("/{i}"), i));
    (0..1000).rev().for_each(|i| b.add(&format!("/{i}"), i));
    assert_eq!((a.root(), a.differing(b.parts())), (b.root(), vec![]));
    b.remove("/7", 7);
    assert_eq!(a.differing(b.parts()), [part_of("/7")]);
    assert_ne!(a.root(), b.root());
    b.add("/7", 8);
    assert_eq!(a.differing(b.parts()), [part_of("/7")], "the same name, deleted once more");
}

/// These values are part of the format: stores compare digests and index items by part.
#[test]
fn digest_of_a_set_stays_the_same() {
    let mut digest = Digest::default();
    digest.add("/f", 7);
    assert_eq!((part_of("/f"), digest.parts()[72]), (72, 4_081_199_285_124_148_713));
}
