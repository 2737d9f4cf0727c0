//! Threads with a private descriptor table.
//!
//! The kernel aborts a FUSE connection when its last descriptor is closed. The descriptors of a
//! killed process stay open until all threads that share them have exited, and a thread that waits
//! for its own mount never does. A thread with a private table neither keeps the connection open
//! nor has its own descriptors kept open by others.

use nix::sched::{CloneFlags, unshare};
use parking_lot::Mutex;
use std::io;
use std::os::fd::RawFd;
use std::sync::mpsc;
use std::thread;

/// Runs `work` on a thread without descriptors and waits for it. `work` must not use a descriptor
/// that was opened before, which also rules out logging and waking tasks.
pub fn run<T: Send>(name: &str, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let builder = thread::Builder::new().name(name.to_owned());
        let thread = builder.spawn_scoped(scope, || keep_only(None).and_then(|()| work()))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Gives the calling thread a private descriptor table with only `kept`. The standard streams are
/// closed too, because a caller that reads the output of the daemon waits for their end.
pub fn keep_only(kept: Option<RawFd>) -> io::Result<()> {
    unshare(CloneFlags::CLONE_FILES)?;
    let names = std::fs::read_dir("/proc/thread-self/fd")?.map(|entry| Ok(entry?.file_name()));
    let names = names.collect::<io::Result<Vec<_>>>()?;
    let open = names.iter().filter_map(|name| name.to_str()?.parse::<RawFd>().ok());
    for fd in open.filter(|fd| Some(*fd) != kept) {
        // The descriptor of the directory listing is already closed.
        let _ = nix::unistd::close(fd);
    }
    Ok(())
}

/// Idle threads that a [`Pool`] keeps.
const IDLE_MAX: usize = 4;

type Job = Box<dyn FnOnce() + Send>;

/// Reusable threads that have one descriptor. The rules of [`run`] apply to all others.
pub(crate) struct Pool {
    kept: RawFd,
    idle: Mutex<Vec<mpsc::Sender<Job>>>,
}

impl Pool {
    pub(crate) fn keeping(kept: RawFd) -> Pool {
        Pool { kept, idle: Mutex::default() }
    }

    /// Runs `work` on one of the threads and waits for it.
    pub(crate) fn run(
        &self,
        work: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let idle = self.idle.lock().pop();
        let (worker, (done, result)) = (idle.map_or_else(|| self.start(), Ok)?, mpsc::channel());
        let failed = || io::Error::other("cannot isolate a thread");
        worker.send(Box::new(move || drop(done.send(work())))).map_err(|_| failed())?;
        let result = result.recv().map_err(|_| failed())?;
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push(worker);
        }
        result
    }

    fn start(&self) -> io::Result<mpsc::Sender<Job>> {
        let (kept, (worker, jobs)) = (self.kept, mpsc::channel::<Job>());
        let serve = move || keep_only(Some(kept)).map(|()| jobs.iter().for_each(|job| job()));
        thread::Builder::new().name("dfs-isolated".to_owned()).spawn(serve).map(|_| worker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;
    use std::path::Path;

    #[test]
    fn isolated_thread_has_none_of_the_descriptors_and_closes_none() {
        let file = tempfile::tempfile().unwrap();
        let entry = format!("/proc/thread-self/fd/{}", file.as_raw_fd());
        assert!(!run("test", || Ok(Path::new(&entry).is_symlink())).unwrap());
        assert!(Path::new(&entry).is_symlink());
        assert!(!run("test", || Ok(Path::new("/proc/thread-self/fd/2").is_symlink())).unwrap());
    }
}
