//! Recalled holders that are still making progress (row K7).

use super::*;
use crate::limits;

const A: u64 = 1;
const B: u64 = 2;

/// A recalled grant with a long-lived waiter, and the hard deadline of the recall.
fn recalled() -> (Fixture, Grant, BootTime) {
    let mut b = Fixture::new();
    let grant = b.write(1, A);
    b.wait(10_000);
    let request =
        Request { deadline: b.now + Duration::from_secs(600), ..b.ask(2, B, Mode::Write) };
    b.step(Event::Request(request));
    let hard = b.now + limits::RECALL_HARD;
    (b, grant, hard)
}

#[test]
fn k7_progress_moves_the_soft_deadline_up_to_the_hard_one() {
    let (mut b, grant, hard) = recalled();
    let progress = |b: &mut Fixture, session, bytes| {
        b.step(Event::Progress { session: SessionId(session), id: grant.id, bytes })
    };
    for second in 1..=4 {
        assert_eq!(b.wait(9_000), []);
        assert_eq!(progress(&mut b, A, second), []);
    }
    assert_eq!(b.table.next_deadline(), Some(hard));
    // Repeated reports and reports from another session do not count.
    progress(&mut b, A, 4);
    progress(&mut b, B, 100);
    assert_eq!(b.wait(9_000), [journal_lost(grant)]);
}

#[test]
fn k7_holder_with_an_open_file_keeps_the_grant_while_it_reports() {
    let (mut b, grant, _) = recalled();
    let bytes = crate::grant::STILL_OPEN;
    for request in 10..20 {
        assert_eq!(b.step(Event::Progress { session: SessionId(A), id: grant.id, bytes }), []);
        // Waiters give up after their own deadline, so there is always a new one.
        b.request(request, B, Mode::Write);
        assert!(!b.wait(20_000).contains(&journal_lost(grant)));
        assert!(b.may_commit(grant));
    }
    assert!(b.wait(25_000).contains(&journal_lost(grant)));
}

#[test]
fn k7_progress_during_the_term_does_not_shorten_it() {
    let mut b = Fixture::new();
    let grant = b.write(1, A);
    b.request(2, B, Mode::Write);
    b.wait(1_000);
    b.step(Event::Progress { session: SessionId(A), id: grant.id, bytes: 5 });
    assert_eq!(b.table.next_deadline(), Some(grant.min_until + Duration::from_secs(10)));
}

#[test]
fn k7_commit_in_flight_counts_as_progress() {
    let (mut b, grant, hard) = recalled();
    let commits = |b: &mut Fixture, begins| {
        b.step(Event::Commits { session: SessionId(A), id: grant.id, begins })
    };
    assert_eq!(commits(&mut b, true), []);
    assert_eq!(b.table.next_deadline(), Some(hard));
    assert_eq!(b.wait(20_000), []);
    assert_eq!(commits(&mut b, false), []);
    assert_eq!(b.table.next_deadline(), Some(b.now + limits::RECALL_PROGRESS));
    assert_eq!(b.wait(10_000), [journal_lost(grant)]);
}

/// A client releases an unknown lease, which the server acquired for the client's `truncate`.
#[test]
fn regression_k8_release_takes_effect_after_the_commit_in_flight() {
    let (mut b, grant, _) = recalled();
    let commits = |b: &mut Fixture, begins| {
        b.step(Event::Commits { session: SessionId(A), id: grant.id, begins })
    };
    commits(&mut b, true);
    assert_eq!(b.release(grant), [], "the next holder would read the old version");
    assert!(b.may_commit(grant));
    let effects = commits(&mut b, false);
    assert_eq!(effects[0], dropped(grant));
    assert_eq!(granted(&effects).map(|next| next.session), Some(SessionId(B)));
}

#[test]
fn k8_released_grant_is_not_given_to_its_session_again() {
    let mut b = Fixture::new();
    let grant = b.write(1, A);
    b.step(Event::Commits { session: SessionId(A), id: grant.id, begins: true });
    b.release(grant);
    assert_ne!(b.write(2, A).id, grant.id);
}
