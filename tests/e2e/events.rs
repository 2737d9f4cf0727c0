//! `-o events`: inotify events for the changes of other mounts.

mod closes;
mod watchers;

use dfs_tests::mount::Mount;
use dfs_tests::restarts::Killer;
use dfs_tests::secured::administer;
use dfs_tests::server::Server;
use dfs_tests::shell::Running;
use dfs_tests::world::World;
use dfs_tests::{budget, shell, tree, wait, world};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use rand::RngExt;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_secs(60);

/// The events of some paths, as the name and the kind.
struct Watch(Inotify);

impl Watch {
    fn new(paths: &[&Path]) -> Watch {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).unwrap();
        let reads =
            AddWatchFlags::IN_OPEN | AddWatchFlags::IN_ACCESS | AddWatchFlags::IN_CLOSE_NOWRITE;
        for path in paths {
            inotify.add_watch(*path, AddWatchFlags::IN_ALL_EVENTS - reads).unwrap();
        }
        Watch(inotify)
    }

    /// Adds the new events. One `MODIFY` stands for any number in a row.
    fn read_into(&self, seen: &mut Vec<String>) {
        while let Ok(events) = self.0.read_events() {
            for event in events {
                let kinds = event.mask.iter_names().map(|(name, _)| &name[3..]);
                let name = event.name.unwrap_or(".".into());
                seen.push(format!("{} {}", name.display(), Vec::from_iter(kinds).join("+")));
            }
        }
        seen.dedup_by(|next, last| next == last && next.ends_with(" MODIFY"));
    }

    /// Waits for the event `last`, and returns all up to it.
    fn until(&self, last: &str) -> String {
        let mut seen = Vec::new();
        wait::until_true(STEP, last, || {
            self.read_into(&mut seen);
            seen.iter().any(|event| event == last)
        });
        seen.join(", ")
    }

    /// Waits until the events are `enough`, because a close is reported in the background. Adds
    /// all others that the server has by then, which precede a change of `writer` in `w`.
    fn settle(&self, writer: &Mount, enough: impl Fn(&[String]) -> bool) -> String {
        let (mut seen, deadline) = (Vec::new(), Instant::now() + STEP);
        wait::until_true(2 * STEP, "the events arrive", || {
            self.read_into(&mut seen);
            enough(&seen) || Instant::now() > deadline
        });
        shell::script(STEP, writer.path(), "sync . w; mkdir w/end; rmdir w/end");
        seen.push(self.until("end DELETE+ISDIR"));
        seen.join(", ")
            .split(", ")
            .filter(|it| !it.starts_with("end "))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

fn watcher(w: &World, server: &Server) -> Mount {
    w.mount_builder(server, "watcher").option("events").start()
}

/// Runs a script on `writer`, and requires exactly these events.
fn expect(watch: &Watch, writer: &Mount, script: &str, events: &str) {
    shell::script(STEP, writer.path(), script);
    let count = events.split_terminator(", ").count();
    assert_eq!(watch.settle(writer, |seen| seen.len() >= count), events, "{script}");
}

#[test]
fn each_change_raises_its_events_once() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let (a, b) = (watcher(w, &server), w.mount(&server, "b"));
        shell::script(STEP, b.path(), "mkdir w other; echo 0 >other/in; sync . other");
        // Lets the events of the preparation pass.
        let root = Watch::new(&[a.path()]);
        fs::create_dir(b.at("ready")).unwrap();
        root.until("ready CREATE+ISDIR");
        let watch = Watch::new(&[&a.at("w")]);
        for (script, events) in [
            ("echo 1 >w/f; sync w/f", "f CREATE, f MODIFY, f CLOSE_WRITE"),
            ("echo 2 >>w/f; sync w/f", "f MODIFY, f CLOSE_WRITE"),
            ("chmod 600 w/f; sync w/f", "f ATTRIB"),
            ("mv w/f w/g", "f MOVED_FROM, g MOVED_TO"),
            ("ln -s g w/s; sync w; rm w/s", "s CREATE, s DELETE"),
            ("mv other/in w; sync w; mv w/in other", "in MOVED_TO, in MOVED_FROM"),
            (
                "mkdir w/d; sync w; mv w/d w/e",
                "d CREATE+ISDIR, d MOVED_FROM+ISDIR, e MOVED_TO+ISDIR",
            ),
        ] {
            expect(&watch, &b, script, events);
        }
        // The kernel now has the names, and knows that `new` is absent.
        let (file, cwd) =
            (fs::File::open(a.at("w/g")).unwrap(), fs::File::open(a.at("w/e")).unwrap());
        assert!(!a.at("w/new").exists());
        expect(&watch, &b, "echo 3 >>w/g; sync w/g", "g MODIFY, g CLOSE_WRITE");
        assert_eq!(std::io::read_to_string(&file).unwrap(), "1\n2\n3\n");
        expect(
            &watch,
            &b,
            "mv other/in w/new; sync w; mv w/new w/g",
            "new MOVED_TO, new MOVED_FROM, g MOVED_TO",
        );
        expect(&watch, &b, "rm w/g", "g DELETE");
        expect(&watch, &b, "mv w/e w/h", "e MOVED_FROM+ISDIR, h MOVED_TO+ISDIR");
        let link = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&cwd));
        assert_eq!(fs::read_link(link).unwrap(), a.at("w/h"));
        shell::script(STEP, a.path(), "mkdir w/own; sync w");
        expect(&watch, &b, "true", "own CREATE+ISDIR");
    });
}

#[test]
fn watched_directory_keeps_its_events_while_it_moves() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let b = w.mount(&server, "b");
        shell::script(STEP, b.path(), "mkdir -p w/0 w/sub; sync . w");
        let a = watcher(w, &server);
        let watch = Watch::new(&[&a.at("w"), &a.at("w/sub"), &a.at("w/0")]);
        let held = fs::File::open(a.at("w/0")).unwrap();
        let mut expected = Vec::new();
        let script = "at=0; for n in 1 2 3 4 5 6; do
            to=$n; [ $((n % 3)) = 0 ] && to=sub/$n
            mkdir w/$at/in$n; mv w/$at w/$to; at=$to; done";
        for n in 1..=6 {
            let moved = format!("{} MOVED_FROM+ISDIR, {n} MOVED_TO+ISDIR, . MOVE_SELF", n - 1);
            expected.push(format!("in{n} CREATE+ISDIR, {moved}"));
        }
        expect(&watch, &b, script, &expected.join(", "));
        let link = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&held));
        assert_eq!(fs::read_link(link).unwrap(), a.at("w/sub/6"));
        assert_eq!(tree::describe(a.path()), tree::describe(b.path()));
    });
}

#[test]
fn regression_name_that_is_removed_and_created_again_raises_both_events() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let b = w.mount(&server, "b");
        shell::script(STEP, b.path(), "mkdir w; cd w; seq 20 | xargs mkdir; sync . *");
        let a = watcher(w, &server);
        let watch = Watch::new(&[&a.at("w")]);
        let _held =
            Vec::from_iter((1..=20).map(|n| fs::File::open(a.at(format!("w/{n}"))).unwrap()));
        for n in 1..=20 {
            fs::remove_dir(b.at(format!("w/{n}"))).unwrap();
            fs::create_dir(b.at(format!("w/{n}"))).unwrap();
        }
        let events =
            Vec::from_iter((1..=20).map(|n| format!("{n} DELETE+ISDIR, {n} CREATE+ISDIR")));
        expect(&watch, &b, "true", &events.join(", "));
    });
}

#[test]
fn restart_of_the_server_is_announced_as_a_gap() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let (a, b) = (watcher(w, &server), w.mount(&server, "b"));
        let watch = Watch::new(&[a.path()]);
        server.kill_and_restart();
        watch.until(". ATTRIB+ISDIR");
        fs::create_dir(b.at("later")).unwrap();
        watch.until("later CREATE+ISDIR");
        let (_, output) = w.mount_builder(&server, "c").option("events,ro").attempt();
        assert!(shell::describe(&output).contains("needs a writable mount"));
    });
}

#[test]
fn directory_that_the_mount_may_not_list_raises_nothing() {
    world::run(LIMIT, |w| {
        administer(&w.dir().join("data"), "secure");
        let server = w.server();
        let machine = |name: &str, rights: &str| {
            let line = administer(server.data(), &format!("invite {name} {rights}"));
            w.mount_builder(&server, name).option(format!("invite={line}"))
        };
        let b = machine("b", "--host --root").start();
        shell::script(STEP, b.path(), "mkdir -m 755 w; mkdir -m 711 secret; sync .");
        let a = machine("a", "--host").option("events").start();
        let watch = Watch::new(&[&a.at("w"), &a.at("secret")]);
        let script = "echo 1 >secret/name; sync secret/name; mv secret/name w/shown";
        expect(&watch, &b, script, "shown MOVED_TO");
    });
}

/// Runs `disturb` while `b` changes the directory `w`, and requires that `a` sends no change.
fn during_burst(w: &World, server: &Server, a: &mut Mount, disturb: impl FnOnce(&mut Mount)) {
    let b = w.mount(server, "b");
    fs::create_dir(b.at("w")).unwrap();
    let mut command = Command::new("sh");
    // No mknod, mkdir, rmdir or setattr, so the server's counts of those are the watcher's.
    let burst = "n=0; until [ -e ../../stop ]; do n=$((n+1)); echo $n >$n; ln $n kept$n
        echo $n >tmp; sync tmp; mv tmp $n; rm $n; sync .; done; echo $n >../count";
    command.args(["-ec", burst]).current_dir(b.at("w"));
    let (before, mut writer) = (budget::calls(server), Running::start(command));
    disturb(a);
    fs::write(w.dir().join("stop"), "").unwrap();
    assert!(writer.end_within(STEP).success());
    let count: u64 = fs::read_to_string(b.at("count")).unwrap().trim().parse().unwrap();
    let after = budget::calls(server);
    let added = |op: &str| after.get(op).unwrap_or(&0) - before.get(op).unwrap_or(&0);
    assert_eq!(["mknod", "mkdir", "rmdir", "setattr"].map(added), [0; 4]);
    assert_eq!(["rename", "unlink"].map(added), [count; 2]);
    assert_eq!(fs::read_dir(b.at("w")).unwrap().count() as u64, count);
    assert_eq!(tree::describe(a.path()), tree::describe(b.path()));
}

#[test]
fn watcher_keeps_its_watches_and_sends_no_change_across_restarts() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let mut a = w.mount_builder(&server, "watcher").option("events,restart").start();
        during_burst(w, &server, &mut a, |a| {
            let (watch, killer) = (Watch::new(&[&a.at("w")]), Killer::start(w, a));
            killer.finish(w, a.cache(), "events");
            watch.until(". ATTRIB+ISDIR");
            watch.until("tmp MOVED_FROM");
        });
    });
}

#[test]
fn watcher_that_is_killed_and_unmounted_during_a_burst_sends_no_change() {
    world::run(LIMIT, |w| {
        let (server, mut random) = (w.server(), w.random(1));
        during_burst(w, &server, &mut watcher(w, &server), |a| {
            for round in 0..8 {
                Watch::new(&[&a.at("w")]).until("tmp MOVED_FROM");
                fs::read_dir(a.at("w")).unwrap().for_each(|entry| _ = entry.unwrap().metadata());
                wait::pause(Duration::from_millis(random.random_range(0..200)));
                if round % 2 == 0 {
                    a.kill_and_detach()
                } else {
                    a.unmount()
                }
                assert_eq!(fs::read_dir(a.path()).unwrap().count(), 0);
                a.again();
            }
        });
    });
}
