//! Splits the state that a client reclaims after a server restart into messages of bounded size.

use dfs_proto::v1::{ReclaimPin, ReclaimReq};

/// Entries of each kind in one message. An entry has less than 100 bytes.
const ENTRIES_MAX: usize = 4096;

/// At least one request. The server adds up what they reclaim.
pub(super) fn split(all: &ReclaimReq) -> Vec<ReclaimReq> {
    fn part<T: Clone>(all: &[T], index: usize) -> Vec<T> {
        all.chunks(ENTRIES_MAX).nth(index).unwrap_or_default().to_vec()
    }
    let empty = ReclaimReq {
        caller: all.caller.clone(),
        leader_epoch: all.leader_epoch,
        ..ReclaimReq::default()
    };
    let counts = [all.grants.len(), all.locks.len(), all.open.len(), all.uploads.len()];
    let parts = counts.into_iter().fold(1, usize::max).div_ceil(ENTRIES_MAX);
    let request = |index| ReclaimReq {
        grants: part(&all.grants, index),
        locks: part(&all.locks, index),
        open: part(&all.open, index),
        uploads: part(&all.uploads, index),
        ..empty.clone()
    };
    let mut requests: Vec<ReclaimReq> = (0..parts).map(request).collect();
    let mut entries = 0;
    for pin in &all.pins {
        for index in 0..pin.objects.len().max(1).div_ceil(ENTRIES_MAX) {
            if entries >= ENTRIES_MAX {
                requests.push(empty.clone());
                entries = 0;
            }
            let objects = part(&pin.objects, index);
            entries += 1 + objects.len();
            let last = requests.len() - 1;
            requests[last].pins.push(ReclaimPin { version: pin.version, objects });
        }
    }
    requests
}

#[test]
fn largest_reclaim_is_split_into_small_messages_that_omit_nothing() {
    use dfs_core::limits::{GRANTS_PER_SESSION, RECLAIMED_OBJECTS};
    use dfs_proto::v1::{ObjectName, ReclaimGrant};
    use prost::Message;
    assert_eq!(split(&ReclaimReq::default()), [ReclaimReq::default()]);
    let grant = ReclaimGrant { ino: !0, grant: !0, fence: !0, ..ReclaimGrant::default() };
    let objects = vec![ObjectName { ino: !0, born: !0, n: !0 }; RECLAIMED_OBJECTS];
    let all = ReclaimReq {
        grants: vec![grant; GRANTS_PER_SESSION],
        pins: vec![ReclaimPin { version: None, objects }, ReclaimPin::default()],
        open: vec![7],
        ..ReclaimReq::default()
    };
    let parts = split(&all);
    assert!(parts.iter().all(|part| part.encoded_len() < 1 << 20));
    let pins = || parts.iter().flat_map(|part| &part.pins);
    assert_eq!(parts.iter().map(|part| part.grants.len()).sum::<usize>(), GRANTS_PER_SESSION);
    assert_eq!(pins().map(|pin| pin.objects.len()).sum::<usize>(), RECLAIMED_OBJECTS);
    assert_eq!(pins().next_back(), Some(&ReclaimPin::default()));
    assert_eq!(parts[0].open, [7]);
}
