//! Kills and upgrades the daemon of a mount with `-o restart`.

use crate::mount::Mount;
use crate::process::Process;
use crate::server::Server;
use crate::world::World;
use crate::{shell, sizes, sys, wait, world};
use nix::sys::signal::Signal;
use rand::RngExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const STEP: Duration = Duration::from_secs(60);

/// The keeper of a mount.
#[derive(Clone)]
pub struct Keeper {
    process: Process,
    path: PathBuf,
    program: PathBuf,
}

impl Keeper {
    /// The keeper of `mount`.
    pub fn of(mount: &Mount) -> Keeper {
        let (path, program) = (mount.path().into(), mount.program().into());
        Keeper { process: mount.daemon(), path, program }
    }

    /// Waits for a live daemon, which may still be starting.
    pub fn daemon(&self) -> Process {
        let is_daemon = |child: &Process| child.is_alive() && child.name() == "dfs-fuse";
        wait::until(STEP, "a daemon", || self.process.children().into_iter().find(is_daemon))
    }

    /// Kills the daemon, and waits until it is dead.
    pub fn kill(&self) {
        let daemon = self.daemon();
        daemon.signal(Signal::SIGKILL);
        wait::until_true(STEP, "the daemon's death", || !daemon.is_alive());
    }

    /// Waits until a daemon answers a request.
    pub fn until_served(&self) {
        rustix::fs::statfs(&self.path).expect("the mount has ended");
    }

    /// Runs `dfs-fuse --upgrade`.
    pub fn upgrade(&self, program: Option<&Path>) -> Output {
        let mut command = Command::new(&self.program);
        command.arg("--upgrade").arg(&self.path).args(program);
        shell::output_within(STEP, command)
    }
}

/// Kills and upgrades a daemon at random times, [`sizes::restarts`] times.
pub struct Killer(JoinHandle<Duration>);

impl Killer {
    /// Starts its thread.
    pub fn start(w: &World, mount: &Mount) -> Killer {
        let (keeper, mut random) = (Keeper::of(mount), w.random(99));
        Killer(std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            for count in 1..=sizes::restarts() {
                wait::pause(Duration::from_micros(random.random_range(0..300_000)));
                keeper.kill();
                if random.random_bool(0.2) {
                    // During the takeover.
                    wait::pause(Duration::from_micros(random.random_range(0..80_000)));
                    keeper.kill();
                }
                let killed = Instant::now();
                keeper.until_served();
                longest = longest.max(killed.elapsed());
                if count % 10 == 0 {
                    let output = keeper.upgrade(None);
                    assert!(output.status.success(), "{}", shell::describe(&output));
                }
            }
            longest
        }))
    }

    /// Whether more restarts will follow.
    pub fn is_running(&self) -> bool {
        !self.0.is_finished()
    }

    /// Waits for the last restart, and requires an empty recovery area.
    pub fn finish(self, w: &World, mount_cache: &Path, work: impl std::fmt::Display) {
        let longest = self.0.join().expect("a restart has failed");
        assert_eq!(sys::names(&mount_cache.join("recovered")).unwrap(), [""; 0]);
        w.say(format!("{} kills, longest pause {longest:.2?}: {work}", sizes::restarts()));
    }
}

/// Runs `body` with a default mount and one without a keeper: as root, and then as a user.
pub fn as_root_and_as_user(body: fn(&World, Server, [Mount; 2])) {
    for is_user in [false, true] {
        world::run(Duration::from_secs(400), move |w| {
            let (server, cache) = (w.server(), format!("cache_size={}m", sizes::CACHE_MIB));
            let other = w.mount_builder(&server, "b").option(&cache).start();
            let builder = w.mount_builder(&server, "a").option(cache).with_default_restart();
            let mount = if is_user { builder.by_user() } else { builder }.start();
            body(w, server, [mount, other]);
        });
    }
}
