//! Backups of a running server, and restoring them.

use crate::login::administer;
use crate::world::{World, run};
use dfs_proto::call::Reply;
use dfs_proto::v1::paths_client::PathsClient;
use dfs_proto::v1::*;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// Too large to be stored inline in the metadata.
const WORDS: usize = 12_000;

impl World {
    /// Restores a backup in this world's directory, and starts a server on it.
    pub fn restored(&self, backup: &str) -> World {
        let world = World::without_server();
        let to = world.base_dir.join("data").display().to_string();
        let output = run(&mut self.dfs(&format!("restore {backup} {to}")));
        assert_eq!((output.code, output.stderr.as_str()), (0, ""), "{output:?}");
        administer(&world.base_dir, "secure");
        world.served()
    }
}

/// A program that changes files.
struct Program(PathsClient<Channel>);

impl Program {
    async fn new(base_dir: &Path) -> Program {
        let place = format!("unix:{}/s", base_dir.display());
        Program(PathsClient::new(Endpoint::from_shared(place).unwrap().connect().await.unwrap()))
    }

    async fn store(&mut self, path: &str, data: Vec<u8>) {
        let header = StoreHeader { user: root(), place: at(path), ..StoreHeader::default() };
        let whole =
            StoreReq { header: Some(header), data: data.into(), end: true, ..StoreReq::default() };
        let stored = self.0.store(tokio_stream::iter([whole])).await.unwrap().into_inner();
        stored.into_result().unwrap();
    }

    async fn rename(&mut self, from: &str, to: &str) {
        let request = MoveReq { user: root(), from: at(from), to: at(to), noreplace: true };
        self.0.r#move(request).await.unwrap().into_inner().into_result().unwrap();
    }
}

fn root() -> Option<User> {
    Some(User { client: "test".into(), ..User::default() })
}

fn at(path: &str) -> Option<Place> {
    Some(Place { at: Some(place::At::Path(path.into())) })
}

fn content(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(WORDS)
}

/// The number that a file is filled with.
fn number(world: &World, path: &str) -> u64 {
    world.ok(&format!("get {path} got"));
    let bytes = std::fs::read(world.base_dir.join("got")).unwrap();
    let number = u64::from_le_bytes(bytes[..8].try_into().unwrap());
    assert!(bytes == content(number), "{path} is not torn");
    std::fs::remove_file(world.base_dir.join("got")).unwrap();
    number
}

/// Repeatedly writes the same number to one file and then to another.
async fn write_pairs(base_dir: &Path, written: &AtomicU64, stop: &AtomicBool) {
    let mut program = Program::new(base_dir).await;
    while !stop.load(Ordering::Relaxed) {
        let number = written.load(Ordering::Relaxed) + 1;
        program.store("first", content(number)).await;
        program.store("second", content(number)).await;
        written.store(number, Ordering::Relaxed);
    }
}

/// Moves a directory with a file back and forth.
async fn move_back_and_forth(base_dir: &Path, stop: &AtomicBool) {
    let mut program = Program::new(base_dir).await;
    while !stop.load(Ordering::Relaxed) {
        program.rename("here/dir", "there/dir").await;
        program.rename("there/dir", "here/dir").await;
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn backup_during_writes_is_a_consistent_snapshot() {
    let world = World::new();
    world.ok("mkdir -p here/dir there");
    let (written, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    runtime().block_on(async {
        let mut program = Program::new(&world.base_dir).await;
        for path in ["first", "second", "here/dir/file"] {
            program.store(path, content(0)).await;
        }
    });
    std::thread::scope(|scope| {
        scope.spawn(|| runtime().block_on(write_pairs(&world.base_dir, &written, &stop)));
        scope.spawn(|| runtime().block_on(move_back_and_forth(&world.base_dir, &stop)));
        let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for _ in 0..3 {
                let before = written.load(Ordering::Relaxed);
                world.ok("backup bk");
                let after = written.load(Ordering::Relaxed);
                let restored = world.restored("bk");
                let (first, second) = (number(&restored, "/first"), number(&restored, "/second"));
                assert!(first == second || first == second + 1, "{first} {second}");
                assert!((before..=after + 1).contains(&second), "{before} {second} {after}");
                let dirs = restored.ok("find dir");
                assert_eq!(dirs.lines().count(), 1, "{dirs}");
                assert_eq!(number(&restored, &format!("{}/file", dirs.trim())), 0);
                restored.ok("fsck --data");
            }
        }));
        stop.store(true, Ordering::Relaxed);
        checked.unwrap();
    });
    assert!(written.into_inner() > 3, "files were written during the backups");
    world.ok("fsck --data");
}

#[test]
fn killed_backup_leaves_the_previous_one() {
    let world = World::new();
    world.shell("mkdir src; for n in 1 2 3; do seq 100000 > src/$n; done").status().unwrap();
    world.ok("put src /old");
    world.ok("backup bk");
    world.shell("for n in $(seq 24); do seq $n 90000 > src/$n; done").status().unwrap();
    world.ok("put src /new");
    world.ok("rm -r /old");
    let (mut kills, mut delay) = (0, Duration::from_millis(10));
    loop {
        let mut backup =
            world.dfs("backup bk").stdout(std::process::Stdio::null()).spawn().unwrap();
        std::thread::park_timeout(delay);
        // It may have ended.
        let _ = backup.kill();
        let ended = backup.wait().unwrap();
        assert!(ended.success() || ended.code().is_none(), "it failed by itself: {ended}");
        let restored = world.restored("bk");
        let names = restored.ok("ls /");
        assert!(["old\n", "new\n"].contains(&names.as_str()), "{names}");
        if ended.success() {
            assert_eq!(names, "new\n");
            let whole = format!("get /new {}/new", world.base_dir.display());
            restored.ok(&whole);
            assert!(world.shell("diff -r src new").status().unwrap().success());
            break;
        }
        (kills, delay) = (kills + 1, delay * 4);
    }
    assert!(kills > 0, "it was never killed");
}

#[test]
fn backups_and_data_directories_are_not_confused() {
    let world = World::new();
    std::fs::create_dir(world.base_dir.join("mine")).unwrap();
    std::fs::write(world.base_dir.join("mine/file"), "x").unwrap();
    world.ok("mkdir a");
    assert!(world.fails("backup mine").contains("neither empty nor a backup"));
    assert!(world.fails("backup data").contains("neither empty nor a backup"));
    assert!(world.fails("restore bk new").contains("bk"));
    assert!(!world.base_dir.join("new").exists(), "the failed restore left nothing behind");
    assert!(world.fails("restore mine new").contains("not a data directory"));
    world.ok("backup bk");
    assert!(world.fails("restore bk mine").contains("specify a new directory"));
    assert!(world.fails("restore data new").contains("in use by another process"));
    // A server can run directly on a backup, which then stops being a backup.
    let other = World::without_server();
    std::fs::rename(world.base_dir.join("bk"), other.base_dir.join("data")).unwrap();
    administer(&other.base_dir, "secure");
    let other = other.served();
    assert_eq!(other.ok("ls /"), "a\n");
    other.ok("mkdir b");
    let output = run(world.dfs("backup").arg(other.base_dir.join("data")));
    assert!(output.code == 1 && output.stderr.contains("neither empty nor a backup"), "{output:?}");
    assert_eq!(other.ok("ls /"), "a\nb\n");
}
