//! Tests of mkdir calls that are acknowledged once sent
//! (`docs/internals/design/delegated-directories.md`).

use crate::fake::{Fake, Fate, ROOT, Recorder, ask, early_tree, run};
use crate::removals::{unlinking, waits};
use dfs_client::config::RetryPolicy;
use dfs_client::vfs::{Entry, Found, Vfs};
use dfs_core::access::Credentials;
use dfs_core::{Code, Ino, Result};
use dfs_proto::v1::StatFsReq;
use std::sync::Arc;
use tempfile::TempDir;

const DIR: Ino = Ino(ROOT);

/// A client with reserved inodes and an unfinished directory. Its next mkdir is held.
async fn alone() -> (Fake, Arc<Vfs>, Arc<Recorder>, TempDir) {
    let fake = Fake::new();
    fake.with(|s| (s.delegates, s.makes, s.held) = (true, true, true));
    let (vfs, kernel, dir) = early_tree(&fake, RetryPolicy::Hard).await;
    let vfs = Arc::new(vfs);
    // The first mkdir is synchronous and brings the delegation; the second reserves inodes.
    mkdir(&vfs, b"a").await.unwrap();
    // The fake has only this directory, which stands for a new one.
    vfs.client().metadata.add_unfinished(DIR, true);
    mkdir(&vfs, b"b").await.unwrap();
    fake.until("inodes are reserved", |s| s.calls.iter().any(|(verb, _)| *verb == "reserve")).await;
    // A round trip after that reply.
    vfs.client().rpc.call(&Credentials::root(), StatFsReq::default()).await.unwrap();
    // The first call opens the direct connection, and waits.
    mkdir(&vfs, b"first").await.unwrap();
    fake.until("it arrived", |s| s.names.len() == 3).await;
    fake.fate("mkdir", Fate::Held);
    (fake, vfs, kernel, dir)
}

/// mkdir(2) on a thread that may send, after the kernel's lookup of the name.
async fn mkdir(vfs: &Arc<Vfs>, name: &'static [u8]) -> Result<Entry> {
    assert_eq!(found(vfs, name).await, None);
    let vfs = Arc::clone(vfs);
    let work = async move { vfs.mkdir(&Credentials::root(), DIR, name, 0o755.into()).await };
    ask(work).await.await.unwrap()
}

async fn found(vfs: &Vfs, name: &[u8]) -> Option<Ino> {
    match vfs.lookup(&Credentials::root(), DIR, name).await.unwrap() {
        Found::Entry(entry) => Some(entry.attr.ino),
        Found::Absent { .. } => None,
    }
}

#[test]
fn early_mkdir_returns_when_sent_and_delays_the_delegation_release() {
    run(async {
        let (fake, vfs, _kernel, _dir) = alone().await;
        let made = mkdir(&vfs, b"c").await.unwrap().attr;
        assert!(made.ino.0 >= 5000 && made.parent == DIR, "{made:?}");
        assert!(!fake.with(|s| s.names.contains_key(&b"c"[..])), "it is not executed");
        assert_eq!(found(&vfs, b"c").await, Some(made.ino));
        assert!(vfs.client().metadata.is_delegated(made.ino));
        fake.directory_is_given_back_behind_what_is_held().await;
        assert_eq!(fake.with(|s| s.names[&b"c"[..]]), made.ino.0);
        assert!(vfs.client().metadata.is_delegated(made.ino), "the new directory stays delegated");
    });
}

#[test]
fn early_directory_is_not_delegated_unless_the_reply_says_so() {
    run(async {
        let (fake, vfs, kernel, _dir) = alone().await;
        let made = mkdir(&vfs, b"c").await.unwrap().attr.ino;
        fake.with(|s| (s.delegates, s.held) = (false, false));
        vfs.fsyncdir().await.unwrap();
        assert!(!vfs.client().metadata.is_delegated(made));
        assert!(kernel.attrs.lock().unwrap().contains(&made), "the kernel has forgotten it");
        assert_eq!(found(&vfs, b"c").await, Some(made));
    });
}

#[test]
fn refused_early_mkdir_is_undone_and_invalidated_in_the_kernel() {
    run(async {
        let (fake, vfs, kernel, _dir) = alone().await;
        fake.with(|s| s.fates.clear());
        fake.fate("mkdir", Fate::Refuse(Code::AccessDenied));
        let made = mkdir(&vfs, b"c").await.unwrap().attr.ino;
        assert_eq!(vfs.fsyncdir().await.unwrap_err().code, Code::Io);
        let told = kernel.attrs.lock().unwrap().clone();
        assert!(told.contains(&DIR) && told.contains(&made), "{told:?}");
        assert_eq!(found(&vfs, b"c").await, None);
        assert!(!vfs.client().metadata.is_delegated(made));
    });
}

#[test]
fn regression_removal_waits_for_earlier_changes_if_the_server_cannot_cancel_it() {
    run(async {
        let (fake, vfs, _kernel, _dir) = alone().await;
        mkdir(&vfs, b"c").await.unwrap();
        let mut removal = unlinking(&vfs, b"a").await;
        assert!(waits(&vfs, &mut removal).await && fake.ops("unlink").is_empty());
        fake.with(|s| s.held = false);
        removal.await.unwrap().unwrap();
    });
}
