//! Token caches of several clients together with the server's grant table.

use super::*;
use crate::grant::{Effect, Event, GrantTable, Reclaim, Request};
use crate::seq::Sequencer;
use crate::{BootTime, Code, Fence, Ino, RequestId, SessionId};
use proptest::prelude::*;
use std::collections::VecDeque;
use std::time::Duration;

const INO: Ino = Ino(7);

/// One file, whose clients answer recalls immediately.
struct World {
    table: GrantTable,
    seq: Sequencer,
    now: BootTime,
    clients: Vec<TokenCache>,
    /// The committed content.
    file: Vec<u8>,
    requests: u64,
    recalls: Vec<Range>,
}

impl World {
    fn new(size: usize) -> World {
        World {
            table: GrantTable::new(),
            seq: Sequencer::new(1),
            now: BootTime::default(),
            clients: (0..3).map(|_| TokenCache::default()).collect(),
            file: vec![0; size],
            requests: 0,
            recalls: Vec::new(),
        }
    }

    fn step(&mut self, event: Event) -> Vec<Effect> {
        self.table.step(self.now, event, &mut self.seq)
    }

    fn request(&mut self, client: usize, mode: Mode, required: Range) -> Request {
        self.requests += 1;
        Request {
            req: RequestId(self.requests),
            session: SessionId(client as u64),
            ino: INO,
            mode,
            required,
            desired: Range::ALL,
            nonblock: false,
            deadline: self.now + Duration::from_secs(3600),
            min_hold: Duration::ZERO,
            append: false,
            passing: false,
            token: true,
        }
    }

    fn ask(&mut self, client: usize, mode: Mode, required: Range) -> Vec<Effect> {
        let request = self.request(client, mode, required);
        self.step(Event::Request(request))
    }

    fn hold(&mut self, client: usize, mode: Mode, range: Range) {
        while self.clients[client].permits(mode, range).is_none() {
            let required = required(mode, range, self.file.len() as u64);
            let mut effects = VecDeque::from(self.ask(client, mode, required));
            while let Some(effect) = effects.pop_front() {
                match effect {
                    Effect::Granted { grant, .. } => {
                        let size = self.file.len() as u64;
                        self.clients[client].grant(grant.id, mode, grant.range, size);
                    }
                    Effect::RecallPart { grant, range } => {
                        self.recalls.push(range);
                        let (session, id) = (grant.session, grant.id);
                        self.flush(session.0 as usize);
                        let range = self.clients[session.0 as usize].surrender(id, range);
                        effects.extend(self.step(Event::Return { session, ino: INO, id, range }));
                    }
                    Effect::Dropped { .. } => {}
                    other => panic!("unexpected {other:?}"),
                }
            }
        }
        self.clients[client].touch(range);
    }

    fn flush(&mut self, client: usize) {
        let tokens = self.clients[client].write_tokens(Range::ALL);
        for (off, bytes) in self.clients[client].dirty().runs() {
            let range = Range::of_len(off, bytes.len() as u64);
            let required = [required(Mode::Write, range, self.file.len() as u64)];
            let session = SessionId(client as u64);
            self.table.check_tokens(session, INO, tokens.clone(), &required).unwrap();
            overwrite(&mut self.file, off, &bytes);
        }
        self.clients[client].flushed();
    }

    fn write(&mut self, client: usize, off: u64, data: &[u8]) {
        self.hold(client, Mode::Write, Range::of_len(off, data.len() as u64));
        self.clients[client].write(off, data);
    }

    fn read(&mut self, client: usize, range: Range) -> Vec<u8> {
        self.hold(client, Mode::Read, range);
        let cache = &mut self.clients[client];
        let mut buffer = vec![0; range.intersect(Range::new(0, cache.size())).len() as usize];
        for gap in cache.read(range.start, &mut buffer) {
            let part = &mut buffer[(gap.start - range.start) as usize..][..gap.len() as usize];
            for (byte, at) in part.iter_mut().zip(gap.start as usize..) {
                *byte = self.file.get(at).copied().unwrap_or(0);
            }
            cache.fill(gap.start, part);
        }
        buffer
    }
}

fn overwrite(file: &mut Vec<u8>, off: u64, data: &[u8]) {
    file.resize(file.len().max(off as usize + data.len()), 0);
    file[off as usize..][..data.len()].copy_from_slice(data);
}

fn granted(effects: &[Effect]) -> Option<(GrantId, Range)> {
    effects.iter().find_map(|effect| match effect {
        Effect::Granted { grant, .. } => Some((grant.id, grant.range)),
        _ => None,
    })
}

#[test]
fn disjoint_writers_settle_and_only_overlaps_are_recalled() {
    for size in [0, 2000] {
        let mut world = World::new(size);
        let round = |world: &mut World| {
            for (client, (off, len)) in [(300, 200), (800, 300), (200, 50)].into_iter().enumerate()
            {
                world.write(client, off, &vec![1; len]);
            }
        };
        round(&mut world);
        if size > 0 {
            assert_eq!(world.recalls, [Range::new(800, 1100), Range::new(200, 250)]);
        }
        round(&mut world);
        let settled = world.requests;
        (0..10).for_each(|_| round(&mut world));
        assert_eq!(world.requests, settled, "size {size}");
    }
}

#[test]
fn reader_keeps_its_data_on_both_sides_of_a_writer() {
    let mut world = World::new(3000);
    world.read(0, Range::new(0, 3000));
    world.write(1, 1000, &[1; 1000]);
    let missing = world.clients[0].read(0, &mut [0; 3000]);
    assert_eq!(missing, [Range::new(1000, 2000)]);
    assert!(world.clients[0].permits(Mode::Read, Range::new(2000, 3000)).is_some());
}

#[test]
fn sequential_writer_needs_few_recalls_to_take_over_used_bytes() {
    let mut world = World::new(0);
    world.write(0, 0, &[1; 100_000]);
    // Otherwise the other client would write past the end that the server knows.
    world.flush(0);
    (500..1000).for_each(|block| world.write(1, block * 100, &[2; 100]));
    assert!(world.recalls.len() <= 10, "{:?}", world.recalls);
    assert!(world.clients[0].permits(Mode::Write, Range::new(0, 50_000)).is_some());
}

#[test]
fn token_is_revoked_only_when_its_session_lapses_and_is_then_fenced() {
    let (mut world, range, session) = (World::new(0), Range::new(0, 10), SessionId(0));
    let (id, _) = granted(&world.ask(0, Mode::Write, range)).unwrap();
    assert!(matches!(world.ask(1, Mode::Read, range)[..], [Effect::RecallPart { .. }]));
    world.now = world.now + Duration::from_secs(1000);
    assert_eq!(world.step(Event::Tick), []);
    world.table.check_tokens(session, INO, [id], &[range]).unwrap();
    assert!(matches!(world.step(Event::Lapsed { session })[..], [Effect::JournalLost { .. }]));
    let fenced = world.table.check_tokens(session, INO, [id], &[range]).unwrap_err();
    assert_eq!(fenced.code, Code::Fenced);
    assert_eq!(granted(&world.step(Event::LostDurable { ino: INO, id })).unwrap().1, Range::ALL);
}

#[test]
fn returned_bytes_are_granted_to_no_client_while_a_commit_is_in_flight() {
    let (mut world, range, session) = (World::new(0), Range::new(0, 10), SessionId(0));
    let (id, _) = granted(&world.ask(0, Mode::Write, range)).unwrap();
    world.step(Event::Commits { session, id, begins: true });
    world.step(Event::Return { session, ino: INO, id, range });
    assert_eq!(granted(&world.ask(0, Mode::Read, range)), None, "not even to the holder");
    assert_eq!(granted(&world.ask(1, Mode::Read, range)), None);
    let ended = world.step(Event::Commits { session, id, begins: false });
    assert_eq!(ended.iter().filter(|effect| matches!(effect, Effect::Granted { .. })).count(), 2);
    assert!(world.table.check_tokens(session, INO, [id], &[range]).is_err());
}

#[test]
fn lease_recalls_the_tokens_of_its_own_session() {
    let mut world = World::new(0);
    world.ask(0, Mode::Read, Range::new(0, 10));
    let lease = Request { token: false, ..world.request(0, Mode::Write, Range::ALL) };
    let effects = world.step(Event::Request(lease));
    assert!(matches!(effects[..], [Effect::RecallPart { range: Range::ALL, .. }]), "{effects:?}");
}

#[test]
fn token_is_reclaimed_part_by_part_and_only_by_its_holder() {
    let mut world = World::new(0);
    let id = GrantId(world.seq.next().0);
    for (session, start, is_accepted) in
        [(0, 0, true), (0, 20, true), (0, 20, true), (1, 40, false)]
    {
        let (session, range) = (SessionId(session), Range::of_len(start, 10));
        let (fence, mode, min_hold) = (Fence(id.0), Mode::Write, Duration::ZERO);
        let claim = Reclaim { session, ino: INO, id, fence, mode, range, min_hold };
        let effects = world.step(Event::ReclaimToken(claim));
        assert_eq!(matches!(effects[..], [Effect::Reclaimed { .. }]), is_accepted);
    }
    assert_eq!(world.table.parts(INO, id), [Range::new(0, 10), Range::new(20, 30)]);
    let between = granted(&world.ask(1, Mode::Write, Range::new(12, 13)));
    assert_eq!(between.unwrap().1, Range::new(10, 20));
}

proptest! {
    #[test]
    fn clients_with_write_back_behave_like_one_array(
        calls in prop::collection::vec((0..3usize, 0..5u8, 0..300u64, 1..60u64), 1..120),
    ) {
        let (mut world, mut image) = (World::new(0), Vec::new());
        for (number, (client, kind, off, len)) in calls.into_iter().enumerate() {
            let data = vec![number as u8 + 1; len as usize];
            match kind {
                0 | 1 => {
                    world.write(client, off, &data);
                    overwrite(&mut image, off, &data);
                }
                2 => {
                    world.hold(client, Mode::Write, APPEND);
                    let end = world.clients[client].size();
                    world.write(client, end, &data);
                    image.extend(data);
                }
                _ => {
                    let there = image.len().min(off as usize)..image.len().min((off + len) as usize);
                    prop_assert_eq!(&world.read(client, Range::of_len(off, len)), &image[there]);
                }
            }
        }
    }
}
