//! A machine with a synced directory, its daemon and its user.
//!
//! The directory and the journal are on two disks. A flush of any file makes all earlier changes
//! on its disk durable, and a power loss may undo everything since the last flush.

use super::host::SimulatedHost;
use super::image::Image;
use super::inodes;
use super::user::{Lines, User};
use crate::history::History;
use dfs_client::config::Dialer;
use dfs_sync::Daemon;
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const TREE: &str = "tree";
const STATE: &str = "state";

struct Disk {
    top: PathBuf,
    durable: RefCell<Image>,
}

pub struct Client {
    pub host: Arc<SimulatedHost>,
    pub daemon: Daemon,
    pub user: RefCell<User>,
    /// That of the directory, and that of the journal.
    disks: [Disk; 2],
}

impl Client {
    pub fn new(home: &Path, server: Dialer, random: StdRng, edits: usize) -> io::Result<Client> {
        let name = home.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let host = Arc::new(SimulatedHost { name, server, output: Default::default() });
        let disk = |name| -> io::Result<Disk> {
            let top = home.join(name);
            std::fs::create_dir_all(&top)?;
            Ok(Disk { durable: RefCell::new(Image::of(&top)?), top })
        };
        Ok(Client {
            daemon: Daemon::new(&home.join(TREE), &home.join(STATE), host.clone()),
            user: RefCell::new(User::new(home.join(TREE), random, edits)),
            disks: [disk(TREE)?, disk(STATE)?],
            host,
        })
    }

    pub fn image(&self) -> io::Result<Image> {
        Image::of(&self.disks[0].top)
    }

    pub fn status(&self) -> String {
        inodes::without_preemption(|| self.daemon.status()).unwrap_or_default()
    }

    /// Lets the user make an edit, if any remain. The user flushes each one.
    pub fn edit(&self, lines: &mut Lines, history: &History) -> io::Result<()> {
        let mut user = self.user.borrow_mut();
        if user.edits > 0
            && let Some(edit) = inodes::without_preemption(|| user.edit(lines))?
        {
            self.record_output(history);
            history.note(format_args!("{}: user: {edit}", self.host.name));
            self.flush(&self.disks[0].top)?;
        }
        Ok(())
    }

    pub fn record_output(&self, history: &History) {
        let mut output = self.host.output.lock().expect("no panic under this lock");
        for line in output.drain(..).as_str().lines() {
            // The name of the temporary directory differs in each run.
            let line = line.replace(&*self.disks[0].top.to_string_lossy(), TREE);
            history.note(format_args!("{}: {line}", self.host.name));
        }
    }

    /// Flushes the disk that has `path`. Returns whether this machine has such a disk.
    pub fn flush(&self, path: &Path) -> io::Result<bool> {
        let Some(disk) = self.disks.iter().find(|disk| path.starts_with(&disk.top)) else {
            return Ok(false);
        };
        disk.durable.replace(Image::of(&disk.top)?);
        Ok(true)
    }

    /// Loses power. `stop` ends the daemon, whose destructors must leave no trace.
    pub fn lose_power(&self, random: &mut StdRng, stop: impl FnOnce()) -> io::Result<()> {
        let mut left = Vec::new();
        for disk in &self.disks {
            let was_written_back = random.random_bool(0.5);
            left.push(if was_written_back { Image::of(&disk.top)? } else { disk.durable.take() });
        }
        inodes::without_preemption(stop);
        self.user.borrow_mut().close_file();
        for (disk, image) in self.disks.iter().zip(left) {
            image.restore(&disk.top)?;
            disk.durable.replace(image);
        }
        Ok(())
    }
}
