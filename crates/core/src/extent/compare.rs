//! Common prefixes and suffixes of byte strings.

/// Bytes compared at a time.
const CHUNK: usize = 256;

/// Length of the common prefix of `a` and `b`.
pub(super) fn prefix(a: &[u8], b: &[u8]) -> u64 {
    let chunks = a.chunks_exact(CHUNK).zip(b.chunks_exact(CHUNK));
    let whole = chunks.take_while(|(a, b)| a == b).count() * CHUNK;
    let rest = a[whole..].iter().zip(&b[whole..]);
    (whole + rest.take_while(|(a, b)| a == b).count()) as u64
}

/// Length of the common suffix of `a` and `b`.
pub(super) fn suffix(a: &[u8], b: &[u8]) -> u64 {
    let chunks = a.rchunks_exact(CHUNK).zip(b.rchunks_exact(CHUNK));
    let whole = chunks.take_while(|(a, b)| a == b).count() * CHUNK;
    let rest = a[..a.len() - whole].iter().rev().zip(b[..b.len() - whole].iter().rev());
    (whole + rest.take_while(|(a, b)| a == b).count()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_and_suffix_end_at_the_differing_byte() {
        let bytes: Vec<u8> = (0..1000u32).map(|n| (n / 7) as u8).collect();
        assert_eq!((prefix(&bytes, &bytes), suffix(&bytes, &bytes)), (1000, 1000));
        for at in [0, 1, 255, 256, 257, 511, 512, 743, 744, 745, 998, 999] {
            let mut other = bytes.clone();
            other[at] ^= 1;
            let want = (at as u64, (999 - at) as u64);
            assert_eq!((prefix(&bytes, &other), suffix(&bytes, &other)), want);
            // The result is limited by the shorter string.
            assert_eq!(prefix(&bytes, &bytes[..at]), at as u64);
            assert_eq!(suffix(&bytes, &bytes[at..]), (1000 - at) as u64);
        }
    }
}
