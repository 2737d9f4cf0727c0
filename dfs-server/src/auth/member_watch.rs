//! Waits for changes in a directory.

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Without inotify: the interval at which a wait checks that the directory is still the same.
const CHECK: Duration = Duration::from_secs(1);

/// An inotify watch for added, changed and removed files. If inotify is unavailable, waits time
/// out.
pub struct MemberWatch {
    inotify: Option<Inotify>,
    directory: PathBuf,
    inode: Option<u64>,
}

fn inode_of(directory: &Path) -> Option<u64> {
    directory.metadata().ok().map(|meta| meta.ino())
}

impl MemberWatch {
    /// Starts watching a directory.
    pub fn of(directory: &Path) -> MemberWatch {
        let inode = inode_of(directory);
        let watching = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK);
        let watching = watching.and_then(|inotify| {
            let changes =
                AddWatchFlags::IN_MOVE | AddWatchFlags::IN_CLOSE_WRITE | AddWatchFlags::IN_DELETE;
            let replaced = AddWatchFlags::IN_MOVE_SELF | AddWatchFlags::IN_DELETE_SELF;
            inotify.add_watch(directory.parent().unwrap_or(directory), replaced)?;
            inotify.add_watch(directory, changes | replaced).map(|_| inotify)
        });
        if let Err(error) = &watching {
            tracing::warn!(%error, "cannot watch the member list; revocations will be delayed");
        }
        MemberWatch { inotify: watching.ok(), directory: directory.into(), inode }
    }

    /// Waits for the next change or until the directory or its parent is replaced, at most for
    /// `most`.
    pub fn wait(&self, mut most: Duration) {
        while !most.is_zero() && inode_of(&self.directory) == self.inode {
            let step = if self.inotify.is_some() { most } else { most.min(CHECK) };
            most -= step;
            // Errors and spurious wakeups are harmless: the caller rereads the files.
            let told = self.inotify.iter().map(|it| PollFd::new(it.as_fd(), PollFlags::POLLIN));
            let timeout = PollTimeout::try_from(step).unwrap_or(PollTimeout::MAX);
            if poll(&mut told.collect::<Vec<_>>(), timeout) != Ok(0) {
                break;
            }
        }
        let _ = self.inotify.as_ref().map(Inotify::read_events);
    }
}

#[test]
fn added_and_removed_files_wake_the_watcher() {
    let directory = tempfile::tempdir().unwrap();
    let (news, begun) = (MemberWatch::of(directory.path()), std::time::Instant::now());
    let (new, file) = (directory.path().join("a.new"), directory.path().join("a"));
    std::fs::write(&new, "").unwrap();
    std::fs::rename(&new, &file).unwrap();
    news.wait(Duration::from_secs(60));
    std::fs::remove_file(&file).unwrap();
    news.wait(Duration::from_secs(60));
    std::fs::write(&file, "").unwrap();
    news.wait(Duration::from_secs(60));
    let elsewhere = tempfile::tempdir().unwrap();
    std::fs::rename(&file, elsewhere.path().join("a")).unwrap();
    news.wait(Duration::from_secs(60));
    let inner = directory.path().join("inner");
    std::fs::create_dir(&inner).unwrap();
    let replaced = MemberWatch::of(&inner);
    std::fs::rename(&inner, &new).unwrap();
    replaced.wait(Duration::from_secs(60));
    assert!(begun.elapsed() < Duration::from_secs(60));
}
