//! Random file operations on several mounts in turn, checked against an in-memory image (PROTOCOL
//! G2; POSIX read(), write(), ftruncate(), mmap()).

mod check;
mod player;

use dfs_tests::restarts::{self, Killer};
use dfs_tests::{sizes, world};
use player::{Exerciser, Handover, Shape};
use std::path::Path;
use std::time::Duration;

/// Files from inline size up to several blocks.
const SMALL: Shape = Shape { limit: 300_000, step: 40_000, passing: Handover::Close, direct: true };
/// Files with several stripes.
const LARGE: Shape =
    Shape { limit: 9_500_000, step: 700_000, passing: Handover::Close, direct: true };

fn play(folders: &[&Path], shape: Shape, random: rand::rngs::StdRng, operations: usize) {
    let mut player = Exerciser::new(folders, shape, random);
    for number in 0..operations {
        player.step().unwrap_or_else(|wrong| panic!("operation {number}: {wrong}"));
    }
    player.finish().unwrap_or_else(|wrong| panic!("{wrong}"));
}

#[test]
fn exercise_holds_on_a_local_disk() {
    world::run(Duration::from_secs(120), |w| {
        let work_dir = w.subdirectory("local");
        let shape = Shape { direct: false, ..SMALL };
        play(&[&work_dir, &work_dir, &work_dir], shape, w.random(1), 2_000);
        w.say("2000 operations on a local disk, all match the image");
    });
}

#[test]
fn exercise_of_two_mounts_that_close_in_between() {
    world::run(Duration::from_secs(7200), |w| {
        let (_server, a, b) = w.two_mounts();
        let operations = sizes::exercised();
        play(&[a.path(), b.path()], SMALL, w.random(1), operations);
        w.say(format!("{operations} operations, all match the image"));
    });
}

#[test]
fn exercise_of_three_mounts_that_close_in_between() {
    world::run(Duration::from_secs(7200), |w| {
        let (server, a, b) = w.two_mounts();
        let c = w.mount(&server, "c");
        let operations = sizes::exercised();
        play(&[a.path(), b.path(), c.path()], SMALL, w.random(1), operations);
        w.say(format!("{operations} operations, all match the image"));
    });
}

#[test]
fn exercise_of_a_file_of_several_stripes() {
    world::run(Duration::from_secs(7200), |w| {
        let (_server, a, b) = w.two_mounts();
        let operations = sizes::exercised() / 10;
        play(&[a.path(), b.path()], LARGE, w.random(1), operations);
        w.say(format!("{operations} operations, all match the image"));
    });
}

#[test]
fn exercise_of_three_mounts_that_pass_a_lock_around() {
    world::run(Duration::from_secs(7200), |w| {
        let (server, a, b) = w.two_mounts();
        let c = w.mount(&server, "c");
        let shape = Shape { passing: Handover::Lock, ..SMALL };
        let operations = sizes::exercised();
        play(&[a.path(), b.path(), c.path()], shape, w.random(1), operations);
        w.say(format!("{operations} operations, all match the image"));
    });
}

#[test]
fn exercise_holds_across_restarts_of_the_daemon() {
    restarts::as_root_and_as_user(|w, _server, [a, b]| {
        let shapes = [("close", SMALL), ("lock", Shape { passing: Handover::Lock, ..SMALL })];
        let mut players = [shapes[0], shapes[1], ("large", LARGE)].map(|(name, shape)| {
            std::fs::create_dir(a.at(name)).unwrap();
            Exerciser::new(&[&a.at(name), &b.at(name)], shape, w.random(name.len() as u64))
        });
        let (killer, mut count) = (Killer::start(w, &a), 0);
        while killer.is_running() {
            let player = &mut players[if count % 9 == 8 { 2 } else { count % 2 }];
            player.step().unwrap_or_else(|wrong| panic!("operation {count}: {wrong}"));
            count += 1;
        }
        players.into_iter().for_each(|mut player| player.finish().unwrap());
        killer.finish(w, a.cache(), format!("{count} operations, all match the image"));
    });
}
