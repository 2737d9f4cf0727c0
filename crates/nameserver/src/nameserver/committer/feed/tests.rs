use super::*;

const FILE: Ino = Ino(9);
const WRITER: SessionId = SessionId(1);

fn change(action: Action) -> Change {
    Change { action, is_finished: false, ..Change::closed(Some(WRITER), FILE) }
}

fn operation(op: u64, verb: &'static str, actions: &[Action]) -> Operation {
    let key = Some(AnswerKey { sid: WRITER, op: OpId(op), done_below: OpId(op) });
    let changes = actions.iter().cloned().map(change).collect();
    Operation { key, verb, object: Some(FILE), is_new: verb == "create", changes }
}

/// A feed with a reader.
struct Rig {
    feed: Feed,
    next: u64,
}

impl Rig {
    fn new() -> Rig {
        let feed = Feed::default();
        Rig { next: feed.read(u64::MAX).next, feed }
    }

    fn mark(&self, op: u64, is_open: bool, closed: &[u64]) {
        let mark = v1::WriterMark { ino: FILE.0, is_open, closed: closed.to_vec() };
        self.feed.add_mark(WRITER, OpId(op), OpId(op), &mark);
    }

    fn commit(&mut self, op: u64, verb: &'static str, actions: &[Action]) -> String {
        self.feed.add(vec![operation(op, verb, actions)]);
        self.read()
    }

    fn report(&mut self, sid: SessionId, open: &[u64], below_op: Option<u64>) -> String {
        let closed =
            Vec::from_iter(below_op.map(|it| v1::ClosedFile { ino: FILE.0, below_op: it }));
        self.feed.report(sid, &v1::WriterReport { open: open.to_vec(), closed, close_below_op: 0 });
        self.read()
    }

    /// The new changes. `!` marks those that announce a finished file.
    fn read(&mut self) -> String {
        let page = self.feed.read(self.next);
        self.next = page.next;
        let text =
            |it: &Change| format!("{:?}{}", it.action, if it.is_finished { "!" } else { "" });
        Vec::from_iter(page.changes.iter().map(text)).join(" ")
    }
}

#[test]
fn marked_commits_are_finished_once_by_a_report_that_covers_them() {
    let mut rig = Rig::new();
    rig.mark(1, true, &[]);
    assert_eq!(rig.commit(1, "create", &[Action::Created]), "Created");
    rig.mark(2, true, &[]);
    assert_eq!(rig.commit(2, "commit", &[Action::Written]), "Written");
    assert_eq!(rig.commit(3, "link", &[Action::Created]), "Created");
    assert_eq!(rig.report(WRITER, &[], Some(2)), "");
    assert_eq!(rig.report(WRITER, &[], Some(3)), "Written!");
    assert_eq!(rig.report(WRITER, &[], Some(3)), "");
    assert_eq!(rig.commit(4, "link", &[Action::Created]), "Created!");
}

#[test]
fn close_precedes_the_request_that_overtakes_its_report() {
    let mut rig = Rig::new();
    rig.mark(1, true, &[]);
    rig.commit(1, "commit", &[Action::Written]);
    rig.mark(2, false, &[FILE.0]);
    assert_eq!(rig.commit(2, "unlink", &[Action::Removed]), "Written! Removed");
    assert_eq!(rig.report(WRITER, &[], Some(2)), "");
}

#[test]
fn unmarked_commit_is_finished_and_an_empty_file_at_the_end_of_its_lease() {
    let mut rig = Rig::new();
    assert_eq!(rig.commit(1, "create", &[Action::Created]), "Created");
    rig.feed.lease_ended(WRITER, FILE);
    assert_eq!(rig.read(), "Written!");
    rig.commit(2, "create", &[Action::Created]);
    assert_eq!(rig.commit(3, "commit", &[Action::Written]), "Written Written!");
    rig.feed.lease_ended(WRITER, FILE);
    assert_eq!(rig.commit(4, "truncate", &[Action::Written]), "Written");
}

#[test]
fn lost_session_closes_what_it_wrote_before_the_recording_began() {
    let mut rig = Rig { feed: Feed::default(), next: 0 };
    rig.mark(1, true, &[]);
    rig.commit(1, "commit", &[]);
    rig.feed.lease_ended(WRITER, FILE);
    assert_eq!(rig.read(), "");
    rig.feed.session_ended(WRITER);
    assert_eq!(rig.read(), "Written!");
}

#[test]
fn listed_file_is_finished_unless_another_session_writes_it() {
    let (mut rig, other) = (Rig::new(), SessionId(2));
    assert_eq!(rig.report(other, &[FILE.0], Some(0)), "Written!");
    rig.mark(1, true, &[]);
    rig.commit(1, "commit", &[Action::Written]);
    assert_eq!(rig.report(other, &[FILE.0], Some(0)), "");
}

#[test]
fn successor_closes_only_the_earlier_files_that_it_does_not_list() {
    let mut rig = Rig::new();
    rig.mark(5, true, &[]);
    rig.commit(5, "commit", &[Action::Written]);
    for (open, close_below_op, events) in
        [(vec![FILE.0], 6, ""), (vec![], 5, ""), (vec![], 6, "Written!")]
    {
        rig.feed.report(WRITER, &v1::WriterReport { open, close_below_op, closed: Vec::new() });
        assert_eq!(rig.read(), events);
    }
}

#[tokio::test(start_paused = true)]
async fn reader_learns_of_an_overflow_and_of_a_pause_in_the_recording() {
    assert!(!Feed::default().is_recording());
    let Rig { feed, next } = Rig::new();
    assert!(feed.is_recording());
    feed.add(vec![operation(1, "setattr", &vec![Action::Changed; 10 * KEPT_MAX])]);
    let page = feed.read(next);
    assert_eq!((page.missed, page.changes.len()), (9 * KEPT_MAX as u64, READ_MAX));
    assert_eq!(feed.read(page.next).missed, 0);
    let next = feed.read(u64::MAX).next;
    tokio::time::advance(LINGER * 2).await;
    assert!(!feed.is_recording());
    assert_eq!(feed.read(next).missed, 1);
}
