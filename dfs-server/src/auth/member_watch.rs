//! Waits for changes in a directory.

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

/// An inotify watch for added, replaced and removed files. If inotify is unavailable, waits time
/// out.
pub struct MemberWatch(Option<Inotify>);

impl MemberWatch {
    /// Starts watching a directory.
    pub fn of(folder: &Path) -> MemberWatch {
        let watching = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK);
        let watching = watching.and_then(|inotify| {
            let changes = AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_DELETE;
            inotify.add_watch(folder, changes).map(|_| inotify)
        });
        if let Err(error) = &watching {
            tracing::warn!(%error, "cannot watch the member list; revocations will be delayed");
        }
        MemberWatch(watching.ok())
    }

    /// Waits for the next change, at most for `most`.
    pub fn wait(&self, most: Duration) {
        let most = PollTimeout::try_from(most).unwrap_or(PollTimeout::MAX);
        // Errors and spurious wakeups are harmless: the caller rereads the files.
        let told = self.0.iter().map(|watch| PollFd::new(watch.as_fd(), PollFlags::POLLIN));
        let _ = poll(&mut told.collect::<Vec<_>>(), most);
        let _ = self.0.as_ref().map(Inotify::read_events);
    }
}

#[test]
fn added_and_removed_files_wake_the_watcher() {
    let folder = tempfile::tempdir().unwrap();
    let (news, begun) = (MemberWatch::of(folder.path()), std::time::Instant::now());
    let (new, file) = (folder.path().join("a.new"), folder.path().join("a"));
    std::fs::write(&new, "").unwrap();
    std::fs::rename(&new, &file).unwrap();
    news.wait(Duration::from_secs(60));
    std::fs::remove_file(&file).unwrap();
    news.wait(Duration::from_secs(60));
    assert!(begun.elapsed() < Duration::from_secs(60));
}
