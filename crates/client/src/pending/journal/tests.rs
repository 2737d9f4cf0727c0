//! Tests of the operation journal.

use super::*;
use dfs_proto::v1::UnlinkReq;
use tempfile::TempDir;

pub(in crate::pending) fn cache() -> (Cache, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Cache::open(dir.path(), 1 << 30).unwrap(), dir)
}

/// The records that the next daemon would find.
pub(in crate::pending) fn left(cache: &Cache) -> Vec<Record> {
    Journal::default().open(cache).unwrap().into_iter().map(|(_, record)| record).collect()
}

fn numbers(cache: &Cache) -> Vec<u64> {
    left(cache).iter().map(|record| record.number).collect()
}

fn removal() -> Change {
    Change::new(ChangeKind::Removal, 7, Some(Ino(9))).with_names(Ino(1), Name::new(b"f"))
}

fn add(journal: &Journal, number: u64) -> Option<Slot> {
    let (request, mut slot) = (one_call::Request::Unlink(UnlinkReq::default()), None);
    journal.write(&mut slot, Record::of_request(number, &removal(), request));
    slot
}

fn opened(cache: &Cache) -> Journal {
    let journal = Journal::default();
    assert!(journal.open(cache).unwrap().is_empty());
    journal
}

#[test]
fn operation_journal_returns_unconfirmed_records_in_order_and_is_bounded() {
    let (cache, _dir) = cache();
    let journal = opened(&cache);
    let [first, _] = [1, 2].map(|number| add(&journal, number));
    journal.clear(first);
    assert_eq!(add(&journal, 3).unwrap().0, 0, "a free slot is used again");
    assert_eq!(numbers(&cache), [2, 3]);
    assert_eq!(left(&cache)[0].change(), removal());
    assert_eq!((4..10_240).filter_map(|number| add(&journal, number)).count(), SLOTS_MAX - 2);
}

#[test]
fn regression_corrupt_record_drops_the_requests_that_may_rely_on_it() {
    let (cache, _dir) = cache();
    let journal = opened(&cache);
    assert!([1, 2].into_iter().all(|number| add(&journal, number).is_some()));
    assert!(journal.write(&mut None, Record::of_create(CommitReq::default())));
    let bytes = std::fs::read(cache.operations_file()).unwrap();
    for at in 0..HEAD + usize::from(bytes[0]) {
        let mut wrong = bytes.clone();
        wrong[at] ^= 1;
        std::fs::write(cache.operations_file(), wrong).unwrap();
        assert_eq!([numbers(&cache), numbers(&cache)], [[0], [0]], "at {at}");
    }
}

#[test]
fn copied_operation_journal_keeps_only_deferred_creates() {
    let ((original, _dir), (copy, _other)) = (cache(), cache());
    let journal = opened(&original);
    add(&journal, 1);
    assert!(journal.write(&mut None, Record::of_create(CommitReq::default())));
    std::fs::copy(original.operations_file(), copy.operations_file()).unwrap();
    assert_eq!((numbers(&original), numbers(&copy)), (vec![0, 1], vec![0]));
    std::fs::remove_file(original.operations_file()).unwrap();
    journal.restore().unwrap();
    assert_eq!(numbers(&original), [0, 1], "restored from memory");
}

#[test]
fn regression_requests_that_an_outage_holds_up_survive_a_power_loss() {
    let (cache, _dir) = cache();
    let (journal, path) = (opened(&cache), cache.operations_file());
    let after_reboot = |boot| {
        let found = OpenJournal::new(path.clone(), [0; 16], [boot; 16]).unwrap().load().unwrap();
        Vec::from_iter(found.into_iter().map(|(_, record)| record.number))
    };
    assert!([1, 2].into_iter().all(|number| add(&journal, number).is_some()));
    assert!(journal.due_flush().is_none(), "the server may be about to reply");
    journal.due_flush().unwrap()();
    add(&journal, 3);
    assert_eq!([1, 2].map(after_reboot), [[1, 2], [1, 2]]);
    journal.set_session(1, [0; 16]);
    assert_eq!(after_reboot(3), [0; 0], "the next daemon reuses the numbers");
}
