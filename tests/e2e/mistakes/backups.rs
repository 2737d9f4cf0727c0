//! Cells in which a backup directory is subject to a mistake.

use super::cells::{Layout, Mistake};
use super::deployment::{DEADLINE, Deployment};
use super::files::Files;
use super::ledger::{Ledger, ReadOutcome};
use dfs_tests::disk::LoopDisk;
use dfs_tests::world::World;
use nix::sys::signal::Signal::SIGTERM;
use std::path::Path;

/// The backup, relative to the deployment's directory.
const BACKUP: &str = "disk/backup";

/// Runs one cell and describes how dfs reacted.
pub fn run(w: &World, dir: &Path, layout: Layout, mistake: Mistake) -> String {
    let disk = LoopDisk::new(w, &dir.join("disk"), "ext4", 128);
    let backup = Files { parent: disk.path().to_owned(), names: &["backup"] };
    let (mut source, mut ledger) =
        (Deployment::new(w, dir, layout), Ledger::new("ours", w.random(1)));
    source.start();
    ledger.write_first_generation(&source);
    source.ok(&["backup", BACKUP]);
    let mut substitute = (mistake == Mistake::Older).then(|| backup.copy_to(&dir.join("old")));
    ledger.write_second_generation(&source);
    source.ok(&["backup", BACKUP]);
    if mistake == Mistake::Unflushed {
        disk.lose_power();
        verify(&source, BACKUP, &ledger);
        return "recovered".to_owned();
    }
    let mut contents = ledger.snapshot();
    if mistake == Mistake::Foreign {
        let mut other = Deployment::new(w, &dir.join("other"), layout);
        contents = Ledger::new("other", w.random(2));
        other.start();
        contents.write_first_generation(&other);
        other.ok(&["backup", "backup"]);
        substitute = Some(Files { parent: other.dir.clone(), ..backup });
    }
    ledger.write(&source, "latest", 1 << 20);
    let undo = match mistake {
        Mistake::DiskFull => {
            disk.fill();
            None
        }
        _ => Some(backup.apply_mistake(w, mistake, substitute.as_ref(), &dir.join("original"))),
    };
    let update = source.dfs(DEADLINE, &["backup", BACKUP]);
    let message = String::from_utf8_lossy(&update.stderr).trim().to_owned();
    assert!(matches!(update.status.code(), Some(0 | 1)), "{}: {message}", update.status);
    match mistake {
        Mistake::BitFlip => verify_corruption_is_reported(&source, &ledger, &contents),
        Mistake::Missing | Mistake::Empty | Mistake::Older => {
            assert!(update.status.success(), "{message}");
            verify(&source, BACKUP, &ledger);
        }
        _ => {
            assert!(!update.status.success(), "the update cannot have succeeded");
            verify(&source, BACKUP, &contents);
        }
    }
    undo.map_or_else(|| disk.free(), |undo| undo());
    source.ok(&["backup", BACKUP]);
    verify(&source, BACKUP, &ledger);
    ledger.verify(&source, "at the source");
    if update.status.success() { "coped".to_owned() } else { format!("reported: {message}") }
}

/// Restores a backup as a single server, which is not started. Also returns the output of `dfs restore`.
fn restore<'w>(source: &Deployment<'w>, backup: &str) -> (Deployment<'w>, std::process::Output) {
    let restored = Deployment::new(source.w, &source.dir.join("restored"), Layout::Single);
    let data = &restored.nodes[0].data;
    if data.exists() {
        std::fs::remove_dir_all(data).unwrap();
    }
    let output = source.dfs(DEADLINE, &["restore", backup, data.to_str().unwrap()]);
    (restored, output)
}

/// Requires that a backup restores to the files of `ledger`.
pub fn verify(source: &Deployment<'_>, backup: &str, ledger: &Ledger) {
    let (mut restored, output) = restore(source, backup);
    assert!(output.status.success(), "dfs restore: {}", dfs_tests::shell::describe(&output));
    restored.start();
    ledger.verify(&restored, "in the restored backup");
    restored.end(SIGTERM);
}

/// A corrupt backup either fails to restore, or restores to its old or its updated contents.
fn verify_corruption_is_reported(source: &Deployment<'_>, updated: &Ledger, old: &Ledger) {
    let (mut restored, output) = restore(source, BACKUP);
    if output.status.code() == Some(1) {
        return;
    }
    assert!(output.status.success(), "dfs restore: {}", dfs_tests::shell::describe(&output));
    restored.start();
    old.verify(&restored, "in a corrupt backup that restored without an error");
    let deviations = updated.deviations(&restored, DEADLINE);
    assert!(
        deviations.iter().all(|(_, reading)| *reading == ReadOutcome::Outdated),
        "{deviations:?}"
    );
}
