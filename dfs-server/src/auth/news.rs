//! Waits for changes of a folder.

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

/// Tells when a file is new, replaced or gone; without a watch of the kernel it does not.
pub struct News(Option<Inotify>);

impl News {
    /// Begins to watch a folder.
    pub fn of(folder: &Path) -> News {
        let watching = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK);
        let watching = watching.and_then(|inotify| {
            let changes = AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_DELETE;
            inotify.add_watch(folder, changes).map(|_| inotify)
        });
        if let Err(error) = &watching {
            tracing::warn!(%error, "who is revoked by a command goes on until the server looks again");
        }
        News(watching.ok())
    }

    /// Waits for the next change, but not longer than that.
    pub fn wait(&self, most: Duration) {
        let most = PollTimeout::try_from(most).unwrap_or(PollTimeout::MAX);
        // Too early or late: whoever waits looks at the files themselves.
        let told = self.0.iter().map(|watch| PollFd::new(watch.as_fd(), PollFlags::POLLIN));
        let _ = poll(&mut told.collect::<Vec<_>>(), most);
        let _ = self.0.as_ref().map(Inotify::read_events);
    }
}

#[test]
fn files_that_come_and_go_are_told() {
    let folder = tempfile::tempdir().unwrap();
    let (news, begun) = (News::of(folder.path()), std::time::Instant::now());
    let (new, file) = (folder.path().join("a.new"), folder.path().join("a"));
    std::fs::write(&new, "").unwrap();
    std::fs::rename(&new, &file).unwrap();
    news.wait(Duration::from_secs(60));
    std::fs::remove_file(&file).unwrap();
    news.wait(Duration::from_secs(60));
    assert!(begun.elapsed() < Duration::from_secs(60));
}
