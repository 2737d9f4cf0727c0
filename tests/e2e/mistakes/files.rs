//! Mistakes with state that consists of files.

use super::cells::Mistake;
use super::deployment::DEADLINE;
use dfs_tests::world::World;
use dfs_tests::{fusectl, logs, shell};
use nix::mount::{MsFlags, mount};
use rand::RngExt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The entries of one directory that make up a piece of state. Some of them may not exist.
#[derive(Clone)]
pub struct Files {
    pub parent: PathBuf,
    pub names: &'static [&'static str],
}

impl Files {
    fn existing(&self) -> Vec<PathBuf> {
        self.names.iter().map(|name| self.parent.join(name)).filter(|path| path.exists()).collect()
    }

    /// Copies the state into another directory.
    pub fn copy_to(&self, parent: &Path) -> Files {
        fs::create_dir_all(parent).unwrap();
        let existing = self.existing();
        assert!(!existing.is_empty(), "{:?} has none of {:?}", self.parent, self.names);
        let mut command = Command::new("cp");
        command.arg("-a").args(existing).arg(parent);
        let output = shell::output_within(DEADLINE, command);
        assert!(output.status.success(), "{}", shell::describe(&output));
        Files { parent: parent.to_owned(), names: self.names }
    }

    pub fn remove(&self) {
        for path in self.existing() {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
        }
    }

    fn replace_with(&self, other: &Files) {
        self.remove();
        other.copy_to(&self.parent);
    }

    /// Makes a mistake and returns its undo. `substitute` is the older or foreign copy. The
    /// original is kept in `aside`.
    pub fn apply_mistake(
        &self,
        w: &World,
        mistake: Mistake,
        substitute: Option<&Files>,
        aside: &Path,
    ) -> Box<dyn FnOnce()> {
        let existing = self.existing();
        if mistake == Mistake::ReadOnly {
            existing.iter().for_each(|path| bind_read_only(w, path));
            return Box::new(move || existing.iter().for_each(|path| fusectl::detach(path)));
        }
        let (state, original) = (self.clone(), self.copy_to(aside));
        match mistake {
            Mistake::Missing => self.remove(),
            Mistake::Empty => {
                self.remove();
                for path in existing {
                    match aside.join(path.file_name().unwrap()).is_dir() {
                        true => fs::create_dir(path).unwrap(),
                        false => drop(File::create(path).unwrap()),
                    }
                }
            }
            Mistake::Older | Mistake::Foreign => self.replace_with(substitute.expect("a copy")),
            Mistake::BitFlip => flip_bit(w, existing),
            _ => panic!("{mistake:?} does not change files"),
        }
        Box::new(move || state.replace_with(&original))
    }
}

fn bind_read_only(w: &World, path: &Path) {
    let none = None::<&str>;
    w.left().mount(path);
    mount(Some(path), path, none, MsFlags::MS_BIND, none).unwrap();
    let read_only = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    mount(none, path, none, read_only, none).unwrap();
}

/// Flips one bit in a random file. It avoids runs of zeros, which are mostly unused space.
fn flip_bit(w: &World, mut pending: Vec<PathBuf>) {
    let mut files = Vec::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if fs::read(&path).unwrap().iter().any(|byte| *byte != 0) {
            files.push(path);
        }
    }
    files.sort();
    let mut random = w.random(3);
    let path = &files[random.random_range(0..files.len())];
    let mut bytes = fs::read(path).unwrap();
    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    let (at, bit) = (used[random.random_range(0..used.len())], random.random_range(0..8));
    bytes[at] ^= 1 << bit;
    fs::write(path, bytes).unwrap();
    logs::say(&format!("flipped bit {bit} of byte {at} in {}", path.display()));
}
