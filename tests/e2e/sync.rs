//! `dfs sync`, a mount and the CLI modify one tree concurrently while the daemons, the server and
//! the network fail. All copies must converge, and data may be lost only if a writer that had seen
//! it replaced or removed it.

mod hosts;
mod machine;
mod proxy;
mod rollback;
mod rules;
mod versions;
mod writer;

use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::shell::{self, Running};
use dfs_tests::world::World;
use dfs_tests::{programs, sizes, sys, world};
use nix::sys::signal::Signal;
use proxy::Line;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use writer::{Writer, is_complete_version};

/// Number of synced directories.
const DIRS: usize = 5;
/// Maximum number of server restarts.
const RESTARTS: usize = 3;
/// Timeout for convergence, with a margin for a busy machine.
const EQUAL_WITHIN: Duration = Duration::from_secs(60);
const COMMAND_WITHIN: Duration = Duration::from_secs(60);

/// A tree's entries by path, each with its type and attributes, and its data.
type Tree = BTreeMap<Vec<u8>, (String, Vec<u8>)>;

struct SyncSetup<'w> {
    world: &'w World,
    server: &'w Server,
    mount: &'w Mount,
    line: Line,
    daemons: Vec<Running>,
}

#[test]
fn sync_converges_and_loses_nothing() {
    world::run(Duration::from_secs(200), |w| {
        // The daemons connect through a proxy, and have no login.
        let server = w.server_builder().without_authentication().start();
        let mount = w.mount(&server, "m");
        for work_dir in ["tree", "yard"] {
            std::fs::create_dir(mount.at(work_dir)).unwrap();
        }
        w.subdirectory("yard");
        let line = Line::to(server.address());
        let mut synced =
            SyncSetup { world: w, server: &server, mount: &mount, line, daemons: vec![] };
        for dir in 0..DIRS {
            w.subdirectory(&format!("dir{dir}"));
            let daemon = synced.daemon(dir);
            synced.daemons.push(daemon);
        }
        let mut writer = Writer::new(w.random(1));
        let changes = synced.change(&mut writer);
        let (tree, time) = synced.until_equal();
        w.say(format!("{changes} changes, {} paths left, equal after {time:.1?}", tree.len()));
        check(&tree, &writer);
    });
}

/// Asserts that no file is torn, and that all written data exists or was deliberately removed.
fn check(tree: &Tree, writer: &Writer) {
    let files = tree.iter().filter(|(_, (kind, _))| kind.starts_with('f'));
    let torn: Vec<_> = files.filter(|(_, (_, content))| !is_complete_version(content)).collect();
    assert!(torn.is_empty(), "torn: {torn:?}");
    let left = tree.values().map(|(_, content)| content);
    let all = left.chain(&writer.ended).flat_map(|content| content.split(|b| *b == b'\n'));
    let found: BTreeSet<_> =
        all.filter_map(|line| line.split(|byte| *byte == b' ').next()).collect();
    let is_lost =
        |(number, _): &(usize, &PathBuf)| !found.contains(format!("<{number}>").as_bytes());
    let lost: Vec<_> = writer.written.iter().enumerate().filter(is_lost).collect();
    assert!(lost.is_empty(), "lost: {lost:?}");
}

impl SyncSetup<'_> {
    fn dir(&self, number: usize) -> PathBuf {
        self.world.dir().join(format!("dir{number}"))
    }

    fn sync(&self, dir: usize, options: &[&str]) -> Command {
        let mut command = Command::new(programs::ours("dfs"));
        command.arg("sync").arg(self.dir(dir)).args(["--remote", "/tree"]).args(options);
        command.args(["--server", &self.line.address.to_string()]);
        command.env("XDG_STATE_HOME", self.world.dir().join("state"));
        command
    }

    fn daemon(&self, dir: usize) -> Running {
        let path = self.world.dir().join(format!("dir{dir}.log"));
        self.world.left().log(&format!("sync {dir}"), &path);
        let log = File::options().create(true).append(true).open(path).unwrap();
        let mut command = self.sync(dir, &[]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        Running::start(command)
    }

    fn command(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(programs::ours("dfs"));
        command.args(arguments).args(["--server", &self.server.source()]);
        shell::output_within(COMMAND_WITHIN, command)
    }

    /// Makes random changes everywhere for a while and returns their number.
    fn change(&mut self, writer: &mut Writer) -> usize {
        let (end, yard) = (Instant::now() + sizes::syncing(), self.world.dir().join("yard"));
        let (mut changes, mut restarts) = (0, 0);
        while Instant::now() < end {
            changes += 1;
            match writer.random.random_range(0..DIRS * 4 + 5) {
                0..4 => writer.change(&self.mount.at("tree"), &self.mount.at("yard")),
                4 => self.change_by_command(writer, changes),
                other => {
                    let dir = self.dir(other % DIRS);
                    match writer.random.random_range(0..8) {
                        0 => {
                            let path = dir.join(writer.name());
                            writer.overwrite(&path);
                        }
                        _ => writer.change(&dir, &yard),
                    }
                }
            }
            match writer.random.random_range(0..400) {
                0 if restarts < RESTARTS => {
                    restarts += 1;
                    self.server.kill_and_restart();
                }
                1..4 => self.line.cut(),
                4..12 => {
                    let dir = writer.random.random_range(0..DIRS);
                    self.daemons[dir].signal(Signal::SIGKILL);
                    self.daemons[dir].end_within(COMMAND_WITHIN);
                    self.daemons[dir] = self.daemon(dir);
                }
                _ => {}
            }
            // Pause at a realistic pace, so that changes reach the daemons in every state.
            std::thread::park_timeout(Duration::from_millis(writer.random.random_range(0..40)));
        }
        changes
    }

    /// Makes a change with the CLI, which uses neither a mount nor a local copy.
    fn change_by_command(&self, writer: &mut Writer, number: usize) {
        let (name, aside) = (format!("/tree/{}", writer.name()), format!("/yard/{number}"));
        let new = format!("/tree/by command {number}");
        if writer.random.random_range(0..2) == 0 {
            let (file, content) = (self.world.dir().join("put"), writer.content(Path::new(&new)));
            std::fs::write(&file, &content).unwrap();
            let output = self.command(&["put", file.to_str().unwrap(), &new]);
            assert!(output.status.success(), "{}", shell::describe(&output));
        } else if self.command(&["mv", &name, &aside]).status.success() {
            // Move it back from the unsynced directory under a new name.
            let output = self.command(&["mv", &aside, &new]);
            assert!(output.status.success(), "{}", shell::describe(&output));
        }
    }

    /// Waits until all trees are equal and all daemons report that they are synchronized.
    fn until_equal(&self) -> (Tree, Duration) {
        let started = Instant::now();
        loop {
            let output: Vec<String> = (0..DIRS).map(|dir| self.status(dir)).collect();
            let there = tree(&self.mount.at("tree"));
            let all = (0..DIRS).map(|dir| (dir, tree(&self.dir(dir))));
            let different: Vec<_> =
                all.flat_map(|(dir, here)| differences(dir, &here, &there)).collect();
            if different.is_empty() && output.iter().all(|output| output.starts_with("in step")) {
                return (there, started.elapsed());
            }
            assert!(started.elapsed() < EQUAL_WITHIN, "{output:#?}\n{different:#?}");
            std::thread::park_timeout(Duration::from_millis(50));
        }
    }

    /// Returns a daemon's status, and confirms any mass deletion at which it has stopped.
    fn status(&self, dir: usize) -> String {
        let output = shell::output_within(COMMAND_WITHIN, self.sync(dir, &["--status"])).stdout;
        let output = String::from_utf8_lossy(&output).into_owned();
        if output.starts_with("stopped") {
            shell::output_within(COMMAND_WITHIN, self.sync(dir, &["--confirm"]));
        }
        output
    }
}

fn differences(dir: usize, here: &Tree, there: &Tree) -> Vec<String> {
    let paths = here.keys().chain(there.keys()).collect::<BTreeSet<_>>().into_iter();
    let shown = |(kind, content): &(String, Vec<u8>)| {
        format!("{kind} {}", String::from_utf8_lossy(&content[..content.len().min(20)]))
    };
    let line = |path: &Vec<u8>| {
        let [here, there] = [here, there].map(|tree| tree.get(path).map(shown));
        format!("{}: in {dir} {here:?}, at the server {there:?}", String::from_utf8_lossy(path))
    };
    paths.filter(|path| here.get(*path) != there.get(*path)).map(line).collect()
}

/// Reads the tree under a synced directory.
fn tree(root: &Path) -> Tree {
    let (mut tree, mut left) = (Tree::new(), vec![root.to_owned()]);
    while let Some(dir) = left.pop() {
        // Skip entries that disappear concurrently; the next scan covers them.
        for entry in dir.read_dir().into_iter().flatten().flatten() {
            let (path, Ok(meta)) = (entry.path(), entry.metadata()) else { continue };
            let below = path.strip_prefix(root).unwrap().as_os_str().as_bytes().to_vec();
            if below == b".dfs-sync" {
                continue;
            }
            let mode = meta.mode() & 0o777;
            let (kind, content) = if meta.is_dir() {
                left.push(path);
                (format!("d {mode:o}"), Vec::new())
            } else if meta.is_symlink() {
                let target = path.read_link().unwrap_or_default();
                ("l".into(), target.as_os_str().as_bytes().to_vec())
            } else {
                let xattr = sys::get_xattr(&path, "user.test").unwrap_or_default();
                let time = format!("{}.{:09}", meta.mtime(), meta.mtime_nsec());
                let kind = format!("f {mode:o} {time} {}", String::from_utf8_lossy(&xattr));
                (kind, std::fs::read(path).unwrap_or_default())
            };
            tree.insert(below, (kind, content));
        }
    }
    tree
}
