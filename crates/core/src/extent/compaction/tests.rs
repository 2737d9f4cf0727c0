//! When compaction pays, and what it costs over a long run of writes.

use super::*;
use crate::Ino;
use crate::limits::STRIPE_UNIT;

fn name(born: u64) -> ObjectName {
    ObjectName { ino: Ino(9), born, n: 0 }
}

fn stored(born: u64, start: u64, len: u64, offset: u64) -> Extent {
    Extent { range: Range::of_len(start, len), source: Source::Object(name(born), offset) }
}

fn inline(start: u64, len: u64) -> Extent {
    let source = Source::Inline(vec![1; len as usize].into());
    Extent { range: Range::of_len(start, len), source }
}

fn bytes(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| extent.range.len()).sum()
}

fn reason(stripe: &[Extent], usage: ObjectUsage) -> Option<Reason> {
    rewrite(stripe, &BTreeMap::from([(name(1), usage)])).map(|compaction| compaction.reason)
}

#[test]
fn inline_bytes_are_packed_without_the_extents_between_them() {
    assert_eq!(pack_inline(&[inline(0, COMPACT_INLINE)]), None);
    let stripe = [inline(0, COMPACT_INLINE), stored(1, 1 << 20, 1 << 20, 0), inline(3 << 20, 1)];
    let copied = pack_inline(&stripe).unwrap().extents;
    let last = stored(2, 3 << 20, 1, COMPACT_INLINE);
    let want = [stored(2, 0, COMPACT_INLINE, 0), stripe[1].clone(), last];
    assert_eq!(replace(&stripe, &copied, name(2)), want);
}

#[test]
fn regression_sparse_stripe_is_not_rewritten() {
    let stripe: Vec<_> = (0..512).map(|n| stored(1, n * 2 * PAGE, PAGE, n * PAGE)).collect();
    assert_eq!(reason(&stripe, ObjectUsage::default()), None);
}

#[test]
fn mostly_dead_object_is_rewritten_unless_it_is_shared() {
    let usage = ObjectUsage { len: STRIPE_UNIT, shared: false };
    assert_eq!(reason(&[stored(1, 0, 3 << 20, 0)], usage), None);
    assert_eq!(reason(&[stored(1, 0, 1 << 20, 0)], usage), Some(Reason::DeadBytes));
    assert_eq!(reason(&[stored(1, 0, 1 << 20, 0)], ObjectUsage { shared: true, ..usage }), None);
    let tail = [stored(1, 3 << 20, 1 << 20, 3 << 20)];
    assert_eq!(reason(&tail, ObjectUsage::default()), Some(Reason::DeadBytes), "length unknown");
}

#[test]
fn log_of_many_small_objects_is_defragmented() {
    let log = |count: u64| -> Vec<Extent> {
        (0..count).map(|n| stored(n, n * COMPACT_INLINE, COMPACT_INLINE, 0)).collect()
    };
    assert_eq!(reason(&log(8), ObjectUsage::default()), None);
    assert_eq!(reason(&log(64), ObjectUsage::default()), Some(Reason::Fragmented));
}

#[test]
fn bound_on_extents_fills_only_holes_shorter_than_a_page() {
    let mut stripe: Vec<_> = (0..EXTENTS_MAX as u64).map(|n| inline(2 * n, 1)).collect();
    assert_eq!(reason(&stripe, ObjectUsage::default()), None);
    stripe.push(inline(1 << 20, 1));
    let copied = rewrite(&stripe, &BTreeMap::new()).unwrap().extents;
    let dense = 2 * EXTENTS_MAX as u64 - 1;
    let want = [stored(2, 0, dense, 0), stored(2, 1 << 20, 1, dense)];
    assert_eq!(replace(&stripe, &copied, name(2)), want);
}

/// Compacts as eagerly as the rules allow, after every write.
#[test]
fn regression_scattered_writes_bound_space_and_write_amplification() {
    const WRITES: u64 = 1000;
    let mut stripe = vec![stored(0, 0, STRIPE_UNIT, 0)];
    let mut usage = BTreeMap::from([(name(0), ObjectUsage { len: STRIPE_UNIT, shared: false })]);
    let mut copied = 0;
    for n in 1..=WRITES {
        let page = n * n * 7919 % 1021;
        stripe = overlay(&stripe, &[inline(page * PAGE, PAGE)]);
        let Some(next) = rewrite(&stripe, &usage).or_else(|| pack_inline(&stripe)) else {
            continue;
        };
        usage.insert(name(n), ObjectUsage { len: bytes(&next.extents), shared: false });
        copied += bytes(&next.extents);
        let peak: u64 = usage.values().map(|object| object.len).sum();
        assert!(peak <= 5 * STRIPE_UNIT / 2, "{peak} bytes after {n} writes");
        stripe = replace(&stripe, &next.extents, name(n));
        let referenced = objects(&stripe);
        usage.retain(|name, _| referenced.contains(name));
        assert_eq!(bytes(&stripe), STRIPE_UNIT);
    }
    assert!(copied <= 12 * WRITES * PAGE, "{copied} bytes were copied");
}
