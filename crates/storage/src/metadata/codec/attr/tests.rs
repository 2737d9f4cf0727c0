//! Arbitrary attributes for property tests.

use super::*;
use proptest::prelude::*;

fn time() -> impl Strategy<Value = Timestamp> {
    (any::<i64>(), 0..1_000_000_000u32).prop_map(|(seconds, nanos)| Timestamp { seconds, nanos })
}

/// Generates arbitrary attributes.
pub fn attr() -> impl Strategy<Value = Attr> {
    let words = any::<[u32; 5]>();
    let longs = any::<[u64; 7]>();
    let target = prop::collection::vec(any::<u8>(), 0..9);
    let times = [time(), time(), time(), time()];
    (0..KINDS.len(), words, longs, any::<bool>(), target, times).prop_map(
        |(kind, [mode, uid, gid, nlink, rdev], longs, has_xattrs, link_target, times)| {
            let [ino, size, blocks, attr_ver, content_ver, dir_ver, parent] = longs;
            let [atime, mtime, ctime, btime] = times;
            let (ino, parent, kind) = (Ino(ino), Ino(parent), KINDS[kind]);
            Attr {
                ino,
                kind,
                mode,
                uid,
                gid,
                nlink,
                rdev,
                size,
                blocks,
                atime,
                mtime,
                ctime,
                btime,
                attr_ver,
                content_ver,
                has_xattrs,
                link_target,
                dir_ver,
                parent,
            }
        },
    )
}
