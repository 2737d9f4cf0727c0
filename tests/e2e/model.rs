//! Random programs on a mount with the default options, compared call by call with a local
//! directory. They keep several descriptors and mappings per file, while a second mount changes the
//! same files and the daemon and the server fail (SEMANTICS P14, P21).

mod calls;

use calls::{Call, FILES, SLOTS, Side};
use dfs_tests::mount::Mount;
use dfs_tests::restarts::{self, Killer};
use dfs_tests::server::Server;
use dfs_tests::{sizes, sys, wait, world};
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

/// The faults of one run, at equal distances.
const FAULTS: usize = 6;
/// The calls that a failure shows.
const SHOWN: usize = 60;
/// Longer than the default session.
const LAPSE: Duration = Duration::from_secs(17);

struct Run {
    server: Server,
    mounts: [Mount; 2],
    local: PathBuf,
    model: Side,
    /// The programs on the two mounts.
    sides: [Side; 2],
    random: StdRng,
    log: Vec<String>,
}

impl Run {
    fn new(w: &world::World, server: Server, mounts: [Mount; 2], stream: u64) -> Run {
        let (local, random) = (w.subdirectory("model"), w.random(stream));
        let sides = [0, 1].map(|mount| Side::new(mounts[mount].path(), false));
        Run {
            server,
            mounts,
            model: Side::new(&local, true),
            local,
            sides,
            random,
            log: Vec::new(),
        }
    }

    fn step(&mut self, number: usize) {
        let call = match number % 1_000 {
            500 => Call::large(&mut self.random),
            _ => std::iter::repeat_with(|| Call::any(&mut self.random))
                .find(|call| self.model.has_slot_of(*call))
                .expect("there is no last one"),
        };
        self.call(0, call);
        if self.random.random_bool(0.05) {
            self.call_remotely();
        }
    }

    fn finish(&mut self) {
        (self.model, self.sides[0]) =
            (Side::new(&self.local, true), Side::new(self.mounts[0].path(), false));
        self.compare(0);
        self.mounts[0].unmount();
        self.compare(1);
        let recovered = sys::names(&self.mounts[0].cache().join("recovered")).unwrap();
        assert_eq!(recovered, [""; 0], "there was no conflict");
    }

    fn fail(&self, what: String) -> ! {
        let last = self.log[self.log.len().saturating_sub(SHOWN)..].join("\n");
        panic!("{what}\nafter {} calls, the last of them:\n{last}", self.log.len());
    }

    /// Makes a call in the model and on a mount.
    fn call(&mut self, mount: usize, call: Call) {
        let call = match call {
            Call::Load(at, all) => self.model.within_mapping(at, all).map(|p| Call::Load(at, p)),
            Call::Store(at, all) => self.model.within_mapping(at, all).map(|p| Call::Store(at, p)),
            other => Some(other),
        };
        let Some(call) = call else { return };
        let [expected, found] = [&mut self.model, &mut self.sides[mount]]
            .map(|side| side.call(call).map_err(|error| error.to_string()));
        self.log.push(format!("{mount}: {call:?}: {:?}", found.as_ref().map(Vec::len)));
        if expected != found {
            let shown = |result: &Result<Vec<u8>, String>| {
                result.clone().map(|bytes| {
                    (bytes.len(), bytes[..bytes.len().min(40)].escape_ascii().to_string())
                })
            };
            self.fail(format!("expected {:?}, found {:?}", shown(&expected), shown(&found)));
        }
    }

    /// Makes a call on the second mount, unless the first one may have unsaved writes of the file.
    fn call_remotely(&mut self) {
        let name = calls::any_name(&mut self.random);
        if let Ok(file) = self.local.join(name).metadata() {
            if self.model.writes(file.ino()) {
                return;
            }
            // The stores of a mapping that has ended are saved in the background.
            File::open(self.mounts[0].at(name)).unwrap().sync_all().unwrap();
        }
        let call = Call::of_path(name, &mut self.random);
        self.call(1, call);
        self.call(0, Call::Stat(name));
        let written = match call {
            Call::Save(_, piece) => piece.at_start(),
            Call::Patch(_, piece) => piece,
            _ => return,
        };
        // Open readers follow a moment later (P13), and a new one at once (P11).
        for read in (0..SLOTS).map(|slot| Call::Read(slot, written)) {
            let expected = self.model.call(read).ok();
            let follows = || self.sides[0].call(read).ok() == expected;
            wait::until_true(Duration::from_secs(30), &format!("{read:?} after {call:?}"), follows);
        }
        self.call(0, Call::Peek(name, written));
    }

    /// Stops the server for a moment, during which some changes return early.
    fn change_names_ahead(&mut self) {
        (0..8).for_each(|_| self.change_names());
        let server = self.server.process();
        server.stop();
        // The duration of the fault; a call that needs the server waits for its end.
        std::thread::spawn(move || {
            wait::pause(Duration::from_millis(200));
            server.signal(nix::sys::signal::Signal::SIGCONT);
        });
        (0..4).for_each(|_| self.change_names());
    }

    fn change_names(&mut self) {
        let call = Call::of_names(&mut self.random);
        self.call(0, call);
    }

    fn inject_fault(&mut self) {
        let fault = self.random.random_range(0..if sizes::full() { 7 } else { 6 });
        let (kills_daemon, kills_server) = (matches!(fault, 0..4), matches!(fault, 2..6));
        self.log.push(format!("fault: daemon {kills_daemon}, server {kills_server}"));
        if kills_daemon {
            // Stores that are only in the kernel would end with the mount.
            [&mut self.model, &mut self.sides[0]].into_iter().for_each(Side::unmap_all);
        }
        self.change_names_ahead();
        if kills_daemon {
            self.mounts[0].kill_and_detach();
            (self.model, self.sides[0]) =
                (Side::new(&self.local, true), Side::new(self.mounts[0].path(), false));
        }
        if kills_server {
            self.server.kill_and_restart();
        }
        if kills_daemon {
            self.mounts[0].again();
            self.compare(0);
        } else if !kills_server {
            self.mounts[0].daemon().stop();
            // The duration of the fault.
            wait::pause(LAPSE);
            self.mounts[0].daemon().resume();
        }
    }

    /// Compares all files of a mount with the model.
    fn compare(&mut self, mount: usize) {
        self.call(mount, Call::List);
        for name in FILES {
            self.call(mount, Call::Stat(name));
            let [expected, found] = [self.local.join(name), self.mounts[mount].at(name)]
                .map(|path| fs::read(path).map_err(|error| error.kind()));
            if expected != found {
                self.fail(format!("{name} differs on mount {mount}"));
            }
        }
    }
}

fn compare_with_model(stream: u64) {
    world::run(Duration::from_secs(600), move |w| {
        let (server, cache) = (w.server(), format!("cache_size={}m", sizes::CACHE_MIB));
        let mounts = ["a", "b"].map(|name| w.mount_builder(&server, name).option(&cache).start());
        let (mut run, count) = (Run::new(w, server, mounts, stream), sizes::model_calls());
        for number in 1..=count {
            run.step(number);
            if number % (count / FAULTS) == 0 {
                run.inject_fault();
            }
        }
        run.finish();
        w.say(format!("{} calls match the model", run.log.len()));
    });
}

#[test]
fn random_program_matches_the_model_across_restarts_of_the_daemon() {
    restarts::as_root_and_as_user(|w, server, mounts| {
        let (killer, mut run) = (Killer::start(w, &mounts[0]), Run::new(w, server, mounts, 4));
        (1..).take_while(|_| killer.is_running()).for_each(|number| run.step(number));
        killer.finish(w, run.mounts[0].cache(), format!("{} calls match", run.log.len()));
        run.finish();
    });
}

#[test]
fn random_program_matches_the_model_under_faults_1() {
    compare_with_model(1);
}

#[test]
fn random_program_matches_the_model_under_faults_2() {
    compare_with_model(2);
}

#[test]
fn random_program_matches_the_model_under_faults_3() {
    compare_with_model(3);
}
