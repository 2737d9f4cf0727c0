//! The monitoring commands.

use crate::link::{Link, MB, before_each_request, random};
use crate::world::{World, end_of, run, serve, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::File;
use std::path::PathBuf;
use std::process::Child;

#[test]
fn listings_print_tables_and_json() {
    let world = World::new();
    let line = |command: &str, at: usize| {
        let text = world.ok(command);
        text.lines().nth(at).unwrap_or_else(|| panic!("{command}: {text}")).to_owned()
    };
    assert!(line("df", 0).contains("FREE"));
    assert!(line("clients", 0).contains("CLIENT"));
    assert!(line("leases", 0).contains("FILE"));
    assert!(line("locks", 0).contains("KIND"));
    assert!(line("status", 1).starts_with("state"));
    assert!(line("du", 1).ends_with("total"));
    for command in ["df", "clients", "leases", "locks", "status", "du", "ls", "health", "find *"] {
        let json: serde_json::Value =
            serde_json::from_str(&world.ok(&format!("{command} --json"))).unwrap();
        assert_eq!(json.is_array(), command != "status", "{command}");
    }
}

#[test]
fn health_of_a_new_server_is_good() {
    let world = World::new();
    let checks = world.ok("health");
    assert!(checks.lines().count() >= 6, "{checks}");
    assert!(checks.lines().all(|line| line.starts_with("ok ")), "{checks}");
}

#[test]
fn leases_show_the_path_and_the_writer() {
    let world = World::new();
    world.ok("mkdir d");
    std::fs::write(world.base_dir.join("f"), "old").unwrap();
    world.ok("put f /d/f");
    std::fs::write(world.base_dir.join("f"), random(3 * MB, 1)).unwrap();
    let link = Link::to(&world);
    link.stall_after(MB);
    let put = world.dfs(&format!("put f /d/f {}", link.option)).spawn().unwrap();
    link.until_stalled();
    until("the lease is shown", || {
        let leases = world.ok("leases");
        leases.lines().any(|line| line.contains("dfs put") && line.ends_with("/d/f"))
    });
    link.stall_after(u64::MAX);
    assert_eq!(end_of(put).code, 0);
}

/// The output so far of a running command.
struct Outcome {
    stdout: PathBuf,
    stderr: PathBuf,
    child: Child,
}

impl Outcome {
    /// Starts a command in a world.
    fn by(world: &World, line: &str) -> Outcome {
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| world.base_dir.join(name));
        let [to, beside] = [&stdout, &stderr].map(|path| File::create(path).unwrap());
        let child = world.dfs(line).stdout(to).stderr(beside).spawn().unwrap();
        Outcome { stdout, stderr, child }
    }

    fn lines(&self) -> Vec<String> {
        std::fs::read_to_string(&self.stdout).unwrap().lines().map(str::to_owned).collect()
    }

    /// Waits for this many lines.
    fn until(&self, count: usize) -> Vec<String> {
        until("the changes are printed", || self.lines().len() >= count);
        self.lines()
    }
}

#[test]
fn watch_reports_changes_across_a_server_restart() {
    let mut world = World::new();
    std::fs::write(world.base_dir.join("f"), "1").unwrap();
    world.ok("mkdir d");
    world.ok("put f d/f");
    let watch = Outcome::by(&world, "watch d");
    until("the watch is registered", || world.ok("who-has d/f").contains("dfs watch"));
    world.ok("mkdir d/e");
    world.ok("mv d/f d/e");
    assert_eq!(watch.until(2), ["created d/e", "moved   d/f -> d/e/f"]);

    kill(Pid::from_raw(world.server.id() as i32), Signal::SIGTERM).unwrap();
    world.server.wait().unwrap();
    let output = || std::fs::read_to_string(&watch.stderr).unwrap();
    until("the outage is reported", || output().contains("does not answer"));
    world.server = serve(&world.base_dir);
    world.ok("rm d/e/f");
    assert_eq!(watch.until(3)[2], "removed d/e/f");
    until("the reconnection is reported", || output().contains("is back"));
    assert_eq!(output().lines().count(), 2, "{}", output());

    kill(Pid::from_raw(watch.child.id() as i32), Signal::SIGINT).unwrap();
    assert_eq!(end_of(watch.child).code, 0);
}

#[test]
fn watch_of_a_file_prints_json_and_ends_on_a_closed_pipe() {
    let world = World::new();
    std::fs::write(world.base_dir.join("f"), "1").unwrap();
    world.ok("put f f");
    assert!(world.fails("watch g").starts_with("dfs: g: no such file"));
    let watch = "{ \"$0\" watch --json f; echo \"ended with $?\" >&2; } | head -n1";
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| run(&mut world.shell(watch)));
        until("the watch is registered", || world.ok("who-has f").contains("dfs watch"));
        world.ok("put f other");
        std::fs::write(world.base_dir.join("f"), "22").unwrap();
        world.ok("put f f");
        let output = watch.join().unwrap();
        let change: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
        assert_eq!((&change["change"], &change["path"]), (&"written".into(), &"/f".into()));
        assert_eq!((&change["size"], output.stderr.as_str()), (&2.into(), "ended with 0\n"));
    });
}

#[test]
fn top_shows_write_throughput_per_client() {
    let world = World::new();
    std::fs::write(world.base_dir.join("f"), vec![7; 300_000]).unwrap();
    // A sample is the difference between two requests, so it covers one of these uploads.
    let mut upload = world.shell("\"$0\" put f /$$");
    let option = before_each_request(&world, move || assert_eq!(run(&mut upload).code, 0));
    let top: serde_json::Value =
        serde_json::from_str(&world.ok(&format!("top --json {option}"))).unwrap();
    let put = |c: &&serde_json::Value| c["client"].as_str().unwrap().starts_with("dfs put");
    let written = top.as_array().unwrap().iter().filter(put);
    let written = written.map(|client| client["written_bytes_per_second"].as_u64().unwrap());
    assert!(written.sum::<u64>() > 0, "{top}");
    assert!(world.ok("top --once").ends_with("total\n"));
}
