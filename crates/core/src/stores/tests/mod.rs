//! Stores and name servers on random schedules. Any node may die, stall or be partitioned between
//! steps, messages may be late or lost, and two name servers may both act as leader.

mod roles;
mod world;

use proptest::prelude::*;
use world::{Step, World};

fn step() -> impl Strategy<Value = Step> {
    let (store, pick) = (0..world::STORES, any::<u8>());
    prop_oneof![
        4 => (0..=world::REPLICAS).prop_map(Step::Write),
        4 => pick.prop_map(Step::Commit),
        2 => pick.prop_map(Step::Remove),
        1 => pick.prop_map(Step::GiveUp),
        2 => pick.prop_map(Step::WritePath),
        2 => (store.clone(), pick).prop_map(|(store, path)| Step::DeletePath(store, path)),
        5 => store.clone().prop_map(Step::Register),
        4 => (any::<bool>(), pick).prop_map(|(old, name)| Step::Look(old, name)),
        9 => any::<bool>().prop_map(Step::Renew),
        8 => pick.prop_map(Step::Deliver),
        1 => pick.prop_map(Step::Lose),
        6 => (store.clone(), store.clone()).prop_map(|(from, to)| Step::Gossip(from, to)),
        2 => (store.clone(), pick).prop_map(|(store, name)| Step::Substitute(store, name)),
        2 => store.clone().prop_map(Step::Cut),
        3 => store.prop_map(Step::Join),
        1 => Just(Step::Lead),
        3 => Just(Step::Wait),
    ]
}

proptest! {
    #[test]
    fn stores_lose_nothing_and_bring_nothing_back(steps in prop::collection::vec(step(), 1..200)) {
        run(&steps);
    }
}

/// Runs the steps, then heals all partitions.
fn run(steps: &[Step]) {
    let mut world = World::new();
    for step in steps {
        world.step(step);
        world.check();
    }
    world.reconnect_all();
}

#[test]
fn partitioned_store_does_not_resurrect_a_deleted_file() {
    // It has the file; the others learn of the deletion while there is no leader.
    let away = (1..4).flat_map(|store| [Step::Cut(store)]);
    let deleted = [Step::WritePath(0), Step::Cut(3), Step::DeletePath(0, 0), Step::Gossip(0, 1)];
    run(&[&deleted[..], &[Step::Join(3), Step::Gossip(3, 0)]].concat());
    run(&deleted.into_iter().chain(away).collect::<Vec<_>>());
}

#[test]
fn name_server_with_one_reachable_store_removes_nothing() {
    let mut steps = vec![];
    for _ in 0..8 {
        steps.extend([Step::Write(3), Step::Commit(0)]);
    }
    steps.extend((1..4).map(Step::Cut));
    for _ in 0..12 {
        steps.extend([Step::Wait, Step::Write(3), Step::Write(3), Step::Write(3), Step::Write(3)]);
        steps.extend([Step::Renew(false); 40]);
    }
    run(&steps);
}

#[test]
fn deposed_leader_removes_nothing() {
    // The old leader considers an upload ended that the new leader knows to be active.
    let mut steps =
        vec![Step::Write(3), Step::Wait, Step::Lead, Step::GiveUp(0), Step::Look(true, 0)];
    steps.extend([Step::Wait, Step::Wait, Step::Look(true, 0)]);
    steps.extend((0..4).map(Step::Register));
    steps.extend([Step::Commit(0), Step::Deliver(0), Step::Deliver(0), Step::Deliver(0)]);
    run(&steps);
}

#[test]
fn writes_need_two_replicas_from_three_stores_on() {
    let quorums =
        |replicas, is_early| [1, 2, 3, 9].map(|it| super::write_quorum(replicas, it, is_early));
    assert_eq!(quorums(3, false), [1, 1, 2, 2]);
    assert_eq!(quorums(2, true), [1, 2, 2, 2]);
    assert_eq!(quorums(1, true), [1; 4]);
}
