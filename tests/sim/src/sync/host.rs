//! The machine as the sync daemon sees it: its watcher, its network and its terminal.

use crate::machine;
use dfs_client::config::Dialer;
use dfs_sync::{Host, NextEvents};
use dfs_threads::Threads;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::inotify::{AddWatchFlags, Inotify, InotifyEvent};
use std::io;
use std::sync::Mutex;
use std::time::Duration;

/// Of 256 reads of the queue, this many are delayed, and this many report an overflow.
const LATE: u8 = 4;
const OVERFLOWS: u8 = 6;

pub struct SimulatedHost {
    pub name: String,
    pub server: Dialer,
    /// The daemon's output that is not in the history yet.
    pub output: Mutex<String>,
}

impl Host for SimulatedHost {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn threads(&self) -> Threads {
        machine::THREADS
    }

    fn dialer(&self) -> Option<Dialer> {
        Some(self.server.clone())
    }

    /// The kernel fills the queue during each change, so only the delivery has to be simulated.
    fn read_events<'a>(&'a self, queue: &'a Inotify) -> NextEvents<'a> {
        Box::pin(async move {
            fcntl(queue, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
            loop {
                let [late, delay, overflow, ..] = machine::chance();
                let delay = if late < LATE { u64::from(delay) * 4 } else { u64::from(delay) / 8 };
                tokio::time::sleep(Duration::from_millis(1 + delay)).await;
                match queue.read_events() {
                    Err(error) if io::Error::from(error).kind() == io::ErrorKind::WouldBlock => {}
                    Ok(events) if overflow < OVERFLOWS => {
                        self.print("the inotify queue overflows\n", true);
                        let mask = AddWatchFlags::IN_Q_OVERFLOW;
                        let wd = events[0].wd;
                        return Ok(vec![InotifyEvent { wd, mask, cookie: 0, name: None }]);
                    }
                    events => return events,
                }
            }
        })
    }

    fn print(&self, text: &str, _: bool) {
        self.output.lock().expect("no panic under this lock").push_str(text);
    }
}
