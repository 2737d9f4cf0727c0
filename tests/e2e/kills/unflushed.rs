//! Power loss under load: the server's disk is shut down without flushing while a mount writes.
//!
//! The mount is killed as well and its cache is not used again, so it cannot resend anything.

use dfs_tests::disk::LoopDisk;
use dfs_tests::world::{self, World};
use dfs_tests::{programs, shell, sizes, wait};
use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_secs(90);
/// Inline data, the inline limit, and objects.
const SIZES: [usize; 5] = [1, 5000, 65_536, 65_537, 400_000];
const NAMES: usize = 6;

/// The allowed contents of each name: the acknowledged one, and the one in flight. `None`: absent.
type AllowedContents = BTreeMap<PathBuf, Vec<Option<Vec<u8>>>>;

/// Durably replaces or removes `dir/name`.
fn change(dir: &Path, name: &Path, content: Option<&[u8]>) -> io::Result<()> {
    let mut file = File::create(dir.join("new"))?;
    file.write_all(content.unwrap_or_default())?;
    file.sync_all()?;
    fs::rename(dir.join("new"), dir.join(name))?;
    if content.is_none() {
        File::open(dir)?.sync_all()?;
        fs::remove_file(dir.join(name))?;
    }
    File::open(dir)?.sync_all()
}

/// Changes files until the mount fails.
fn write_until_failure(dir: &Path, mut random: StdRng, done: &AtomicUsize) -> AllowedContents {
    let mut allowed = AllowedContents::new();
    loop {
        let name = PathBuf::from(random.random_range(0..NAMES).to_string());
        let content = random.random_bool(0.8).then(|| {
            let mut bytes = vec![0; SIZES[random.random_range(0..SIZES.len())]];
            random.fill_bytes(&mut bytes);
            bytes
        });
        let states = allowed.entry(name.clone()).or_insert_with(|| vec![None]);
        if change(dir, &name, content.as_deref()).is_err() {
            // A removal first replaces the file with an empty one.
            states.extend([Some(content.clone().unwrap_or_default()), content]);
            return allowed;
        }
        *states = vec![content];
        done.fetch_add(1, Ordering::SeqCst);
    }
}

fn survives_power_loss(w: &World, kind: &str, durability: &str) {
    let disk = LoopDisk::new(w, &w.dir().join("disk"), kind, 512);
    let server = w.server_builder().data(&disk.path().join("data"));
    let server = server.arg(format!("--durability={durability}")).short_session().start();
    let mut expected = BTreeMap::new();
    for round in 0..sizes::server_kills() as u64 {
        let mut mount = w.mount(&server, &format!("writer{round}"));
        let (dir, done) = (mount.at(round.to_string()), Arc::new(AtomicUsize::new(0)));
        fs::create_dir(&dir).unwrap();
        File::open(mount.path()).unwrap().sync_all().unwrap();
        let (mut random, counter) = (w.random(round), done.clone());
        let wanted = random.random_range(10..40);
        let writer = wait::start("writer", move || write_until_failure(&dir, random, &counter));
        wait::until_true(STEP, "acknowledged changes", || done.load(Ordering::SeqCst) >= wanted);
        server.kill();
        mount.kill_and_detach();
        expected.insert(round.to_string(), writer.within(STEP));
        disk.lose_power();
        server.start();
    }
    let reader = w.mount(&server, "reader");
    for (dir, allowed) in &expected {
        for (name, states) in allowed {
            let found = match fs::read(reader.at(dir).join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                found => Some(found.unwrap()),
            };
            let size = found.as_ref().map(Vec::len);
            assert!(states.contains(&found), "{dir}/{name:?} ({size:?} bytes) is not as fsynced");
        }
    }
    let mut scrub = Command::new(programs::ours("dfs"));
    scrub.args(["scrub", "--server", &server.source()]);
    let output = shell::output_within(STEP, scrub);
    assert!(output.status.success(), "{}", shell::describe(&output));
    w.say(format!("{} power losses on {kind} lost nothing that was fsynced", expected.len()));
}

#[test]
fn power_loss_on_ext4_with_strict_durability_keeps_fsynced_files() {
    world::run(LIMIT, |w| survives_power_loss(w, "ext4", "strict"));
}

#[test]
fn power_loss_on_xfs_with_relaxed_durability_keeps_fsynced_files() {
    world::run(LIMIT, |w| survives_power_loss(w, "xfs", "relaxed"));
}
