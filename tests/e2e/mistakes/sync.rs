//! Cells in which a sync journal or a synced directory is subject to a mistake.

use super::cells::{Layout, Mistake, State};
use super::deployment::{DEADLINE, Deployment};
use super::files::Files;
use dfs_tests::disk::LoopDisk;
use dfs_tests::shell::{self, Running};
use dfs_tests::world::World;
use dfs_tests::{programs, wait};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// A synced directory, its state directory, and the files that both sides must have.
#[derive(Clone)]
struct Client<'d> {
    server: &'d Deployment<'d>,
    remote: &'static str,
    dir: PathBuf,
    state: PathBuf,
    files: BTreeMap<&'static str, String>,
}

/// Runs one cell and describes how dfs reacted.
pub fn run(w: &World, dir: &Path, layout: Layout, state: State, mistake: Mistake) -> String {
    let disk = LoopDisk::new(w, &dir.join("disk"), "ext4", 32);
    let mut server = Deployment::new(w, dir, layout);
    server.start();
    let (on_disk, elsewhere) = (disk.path().join("subject"), dir.join("rest"));
    let is_journal = state == State::SyncJournal;
    let (tree, journal) = if is_journal { (elsewhere, on_disk) } else { (on_disk, elsewhere) };
    let subject = Files { parent: disk.path().to_owned(), names: &["subject"] };
    let mut client = Client::new(&server, "/ours", tree, journal);
    // The same paths, so that the other journal is found under the same name.
    let mut substitute = (mistake == Mistake::Foreign).then(|| {
        let mut other = Client { remote: "/other", ..client.clone() };
        other.write("edited", "foreign");
        other.must_sync(&[]);
        let copy = subject.copy_to(&dir.join("foreign"));
        [&other.dir, &other.state].into_iter().for_each(|path| fs::remove_dir_all(path).unwrap());
        fs::create_dir(&other.dir).unwrap();
        copy
    });
    for name in ["edited", "remotely edited", "stays", "stays too"] {
        client.write(name, "first");
    }
    client.must_sync(&[]);
    substitute = substitute.or_else(|| Some(subject.copy_to(&dir.join("older"))));
    for (local, remote) in [("edited", "remotely edited"), ("added", "remotely added")] {
        client.write(local, "second");
        client.put(remote, "second");
    }
    client.must_sync(&[]);
    let mut undo: Box<dyn FnOnce()> = Box::new(|| ());
    match mistake {
        Mistake::Cloned => return client.run_twice(dir, is_journal),
        Mistake::Unflushed => disk.lose_power(),
        Mistake::DiskFull => disk.fill(),
        Mistake::BitFlip if !is_journal => rot(&disk, client.files["edited"].as_bytes()),
        _ => undo = subject.apply_mistake(w, mistake, substitute.as_ref(), &dir.join("original")),
    }
    client.put("latest", "third");
    let output = client.sync(&[]);
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    assert!(matches!(output.status.code(), Some(0 | 1)), "{}", shell::describe(&output));
    assert!(output.status.success() || !message.is_empty(), "it failed without a message");
    client.verify_server();
    if mistake == Mistake::BitFlip && !is_journal {
        // Sync does not read unchanged files again. It must only not spread the corruption.
        return "the server's copy is intact".to_owned();
    }
    if output.status.success() {
        client.verify_directory();
    }
    if mistake == Mistake::DiskFull {
        disk.free();
    }
    undo();
    client.must_sync(&["--confirm"]);
    client.verify_server();
    client.verify_directory();
    if output.status.success() { "coped".to_owned() } else { format!("reported: {message}") }
}

/// Flips a bit of a file on the device, which changes none of its timestamps.
fn rot(disk: &LoopDisk, content: &[u8]) {
    let image = disk.path().with_extension("img");
    let bytes = fs::read(&image).unwrap();
    let block = bytes.chunks(4096).position(|block| block.starts_with(content));
    let at = block.expect("sync has flushed the file") * 4096;
    let image = fs::File::options().write(true).open(image).unwrap();
    image.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
    disk.lose_power();
}

impl<'d> Client<'d> {
    fn new(server: &'d Deployment<'d>, remote: &'static str, dir: PathBuf, state: PathBuf) -> Self {
        fs::create_dir_all(&dir).unwrap();
        Client { server, remote, dir, state, files: BTreeMap::new() }
    }

    fn write(&mut self, name: &'static str, version: &str) {
        let content = format!("{version} version of {name}\n");
        fs::write(self.dir.join(name), &content).unwrap();
        self.files.insert(name, content);
    }

    fn put(&mut self, name: &'static str, version: &str) {
        let content = format!("{version} version of {name}\n");
        fs::write(self.server.dir.join("input"), &content).unwrap();
        self.server.ok(&["put", "input", &format!("{}/{name}", self.remote)]);
        self.files.insert(name, content);
    }

    fn command(&self, options: &[&str]) -> Command {
        let mut command = Command::new(programs::ours("dfs"));
        command.arg("sync").arg(&self.dir).args(["--remote", self.remote]).args(options);
        command.args(["--server", &self.server.nodes[0].address]);
        command.env("XDG_STATE_HOME", &self.state);
        command
    }

    fn sync(&self, options: &[&str]) -> Output {
        shell::output_within(DEADLINE, self.command(&[&["--once"], options].concat()))
    }

    fn must_sync(&self, options: &[&str]) {
        let output = self.sync(options);
        assert!(output.status.success(), "{}", shell::describe(&output));
    }

    fn verify_server(&self) {
        for (name, content) in &self.files {
            let output = self.server.dfs(DEADLINE, &["cat", &format!("{}/{name}", self.remote)]);
            assert_eq!(String::from_utf8_lossy(&output.stdout), *content, "{name} on the server");
        }
    }

    fn verify_directory(&self) {
        for (name, content) in &self.files {
            assert_eq!(
                fs::read_to_string(self.dir.join(name)).ok().as_ref(),
                Some(content),
                "{name}"
            );
        }
    }

    /// Uses a copy of the journal or of the directory while a daemon uses the original.
    fn run_twice(&mut self, dir: &Path, is_journal: bool) -> String {
        let mut clone = self.clone();
        let copied = if is_journal { &mut clone.state } else { &mut clone.dir };
        shell::script(DEADLINE, dir, &format!("cp -a '{}' clone", copied.display()));
        *copied = dir.join("clone");
        let _daemon = Running::start(self.command(&[]));
        wait::until_true(DEADLINE, "the daemon", || {
            shell::output_within(DEADLINE, self.command(&["--status"]))
                .stdout
                .starts_with(b"in step")
        });
        clone.write("by the clone", "third");
        let output = clone.sync(&[]);
        assert_eq!(output.status.success(), !is_journal, "{}", shell::describe(&output));
        self.files = clone.files;
        wait::until_true(DEADLINE, "the clone's file", || {
            self.dir.join("by the clone").exists()
                && self.server.dfs(DEADLINE, &["stat", "/ours/by the clone"]).status.success()
        });
        self.verify_server();
        self.verify_directory();
        match is_journal {
            true => format!("reported: {}", String::from_utf8_lossy(&output.stderr).trim()),
            false => "coped".to_owned(),
        }
    }
}
