//! Tests of removals that are acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use crate::fake::{Fake, Fate, ROOT, Recorder, State, ask, early_tree, run};
use dfs_client::config::RetryPolicy;
use dfs_client::vfs::{Found, Vfs};
use dfs_core::access::Credentials;
use dfs_core::{Code, Ino, Result};
use dfs_proto::v1::StatFsReq;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinHandle;

const DIR: Ino = Ino(ROOT);

fn root() -> Credentials {
    Credentials::root()
}

/// A client with names in a delegated directory. Its next removal is held.
async fn alone() -> (Fake, Arc<Vfs>, Arc<Recorder>, TempDir) {
    alone_with(RetryPolicy::Hard).await
}

async fn alone_with(patience: RetryPolicy) -> (Fake, Arc<Vfs>, Arc<Recorder>, TempDir) {
    let fake = Fake::new();
    fake.with(|s| (s.delegates, s.held) = (true, true));
    let (vfs, kernel, dir) = early_tree(&fake, patience).await;
    let vfs = Arc::new(vfs);
    for name in [b"a", b"b", b"c", b"d"] {
        vfs.mkdir(&root(), DIR, name, 0o755.into()).await.unwrap();
    }
    // The first call opens the direct connection, and waits.
    unlink(&vfs, b"d").await;
    fake.until("it arrived", |s| s.names.len() == 3).await;
    fake.with(|s| s.calls.clear());
    fake.fate("unlink", Fate::Held);
    (fake, vfs, kernel, dir)
}

/// Starts unlink(2) on a thread that may send.
pub async fn unlinking(vfs: &Arc<Vfs>, name: &'static [u8]) -> JoinHandle<Result<()>> {
    let vfs = Arc::clone(vfs);
    ask(async move { vfs.unlink(&root(), DIR, name).await }).await
}

async fn unlink(vfs: &Arc<Vfs>, name: &'static [u8]) {
    unlinking(vfs, name).await.await.unwrap().unwrap();
}

fn names(fake: &Fake) -> Vec<Vec<u8>> {
    fake.with(|s| s.names.keys().cloned().collect())
}

/// Whether a call is still pending after later round trips have completed.
pub async fn waits(vfs: &Vfs, call: &mut (impl Future<Output = impl Sized> + Unpin)) -> bool {
    let round_trips = async {
        for _ in 0..3 {
            let request = StatFsReq::default();
            vfs.client().rpc.call(&root(), request).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        _ = call => false,
        () = round_trips => true,
    }
}

async fn is_there(vfs: &Vfs, name: &[u8]) -> bool {
    matches!(vfs.lookup(&root(), DIR, name).await.unwrap(), Found::Entry(_))
}

#[test]
fn early_removal_returns_when_sent_and_precedes_later_requests() {
    run(async {
        let (fake, vfs, _kernel, _dir) = alone().await;
        unlink(&vfs, b"a").await;
        let arrived = |s: &State| s.calls.last().is_some_and(|(verb, _)| *verb == "unlink");
        fake.until("it arrived", arrived).await;
        assert_eq!(names(&fake), [b"a", b"b", b"c"], "it is not executed");
        assert!(!is_there(&vfs, b"a").await && is_there(&vfs, b"b").await);
        unlink(&vfs, b"b").await;
        fake.until("the other one is executed", |s| s.names.len() == 2).await;
        let creds = root();
        let mut made = Box::pin(vfs.mkdir(&creds, DIR, b"a", 0o755.into()));
        assert!(waits(&vfs, &mut made).await && fake.ops("mkdir").is_empty(), "it comes after");
        fake.with(|s| s.held = false);
        made.await.unwrap();
        assert_eq!(names(&fake), [b"a", b"c"]);
        assert!(is_there(&vfs, b"a").await && !is_there(&vfs, b"b").await);
        vfs.fsyncdir().await.unwrap();
        assert_eq!(fake.ops("flush").len(), 1, "removals may not be flushed");
    });
}

#[test]
fn removal_waits_for_a_server_that_does_not_answer() {
    run(async {
        let (fake, vfs, _kernel, _dir) = alone().await;
        fake.with(|s| s.fates.clear());
        // Lost on the direct connection, then on the normal path.
        fake.fate("unlink", Fate::Lose);
        fake.fate("unlink", Fate::Lose);
        fake.fate("unlink", Fate::Held);
        unlink(&vfs, b"a").await;
        let sent = |s: &State| s.calls.iter().filter(|(verb, _)| *verb == "unlink").count();
        fake.until("it is sent again", |s| sent(s) == 3).await;
        let mut removed = unlinking(&vfs, b"b").await;
        assert!(waits(&vfs, &mut removed).await && fake.with(|s| sent(s)) == 3);
        fake.with(|s| s.held = false);
        removed.await.unwrap().unwrap();
        // It was acknowledged when it was sent.
        fake.until("both are executed", |s| s.names.len() == 1).await;
        assert_eq!(names(&fake), [b"c"]);
    });
}

#[test]
fn removal_on_a_soft_mount_waits_for_its_reply() {
    run(async {
        let (fake, vfs, _kernel, _dir) =
            alone_with(RetryPolicy::Soft(Duration::from_secs(9))).await;
        let mut removed = unlinking(&vfs, b"a").await;
        assert!(waits(&vfs, &mut removed).await);
        fake.with(|s| s.held = false);
        removed.await.unwrap().unwrap();
        assert_eq!(names(&fake), [b"b", b"c"]);
    });
}

#[test]
fn delegation_is_released_after_its_removals_complete() {
    run(async {
        let (fake, vfs, _kernel, _dir) = alone().await;
        unlink(&vfs, b"a").await;
        fake.directory_is_given_back_behind_what_is_held().await;
        assert_eq!(names(&fake), [b"b", b"c"]);
        fake.with(|s| (s.delegates, s.held) = (false, true));
        fake.fate("unlink", Fate::Held);
        let mut removed = unlinking(&vfs, b"b").await;
        assert!(waits(&vfs, &mut removed).await, "no longer delegated");
        fake.with(|s| s.held = false);
        removed.await.unwrap().unwrap();
        assert_eq!(names(&fake), [b"c"]);
    });
}

#[test]
fn refused_early_removal_is_undone_and_invalidated_in_the_kernel() {
    run(async {
        let (fake, vfs, kernel, _dir) = alone().await;
        fake.with(|s| s.fates.clear());
        fake.fate("unlink", Fate::Refuse(Code::AccessDenied));
        unlink(&vfs, b"a").await;
        // A synchronous request, which is ordered after the refusal.
        vfs.mkdir(&root(), DIR, b"d", 0o755.into()).await.unwrap();
        assert!(kernel.attrs.lock().unwrap().contains(&DIR));
        assert!(is_there(&vfs, b"a").await && is_there(&vfs, b"d").await);
        // A removal that is retried takes effect once.
        fake.fate("unlink", Fate::Lose);
        unlink(&vfs, b"a").await;
        vfs.mkdir(&root(), DIR, b"e", 0o755.into()).await.unwrap();
        let ops = fake.ops("unlink");
        assert_eq!((ops.len(), ops[1]), (3, ops[2]), "resent with the same operation ID");
        assert_eq!(names(&fake), [b"b", b"c", b"d", b"e"]);
    });
}

#[test]
fn regression_refused_removal_fails_the_next_fsync_of_its_directory() {
    run(async {
        let (fake, vfs, _kernel, _dir) = alone().await;
        fake.with(|s| s.fates.clear());
        fake.fate("unlink", Fate::Refuse(Code::AccessDenied));
        let positions = dfs_client::vfs::Positions::Lasting;
        let (fh, _) = vfs.opendir(&root(), DIR, positions).await.unwrap();
        unlink(&vfs, b"a").await;
        assert_eq!(vfs.fsync_directory(DIR, fh).await.unwrap_err().code, Code::Io);
        assert!(is_there(&vfs, b"a").await);
        vfs.fsync_directory(DIR, fh).await.unwrap();
    });
}
