//! A short account of a large set, kept up to date as it changes: who has the same one has the same set, and who has
//! not finds out by parts which things differ.

use super::placement::{hash_of, mixed};

/// Parts of a set; things are spread over them by their names.
pub const PARTS: usize = 256;

/// See the module. The deletions that a store remembers are such a set: all stores have the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest(Vec<u64>);

impl Default for Digest {
    fn default() -> Digest {
        Digest(vec![0; PARTS])
    }
}

/// Spreads a name and a number over all 64 bits.
fn hash(name: &str, born: u64) -> u64 {
    mixed(hash_of(name) ^ mixed(born))
}

/// The part that a name belongs to.
pub fn part_of(name: &str) -> usize {
    hash_of(name) as usize % PARTS
}

impl Digest {
    /// Something comes in.
    pub fn add(&mut self, name: &str, born: u64) {
        let part = &mut self.0[part_of(name)];
        *part = part.wrapping_add(hash(name, born));
    }

    /// Something that is in it goes.
    pub fn remove(&mut self, name: &str, born: u64) {
        let part = &mut self.0[part_of(name)];
        *part = part.wrapping_sub(hash(name, born));
    }

    /// The same for equal sets.
    pub fn root(&self) -> u64 {
        self.0.iter().fold(0, |root, part| mixed(root ^ part))
    }

    /// The parts, for somebody whose root is another one.
    pub fn parts(&self) -> &[u64] {
        &self.0
    }

    /// Which parts are different from those of somebody else.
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

/// A change of this test is a change of the format: stores compare digests, and keep things by their parts.
#[test]
fn digest_of_a_set_stays_the_same() {
    let mut digest = Digest::default();
    digest.add("/f", 7);
    assert_eq!((part_of("/f"), digest.parts()[72]), (72, 4_081_199_285_124_148_713));
}
