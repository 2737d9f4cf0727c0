//! Permissions and audit records of `Admin.BreakLocks`.

use super::rows::{Scene, done, place, root};
use super::site::Site;
use super::wire::{Outcome, bytes, methods};
use crate::harness::run;
use dfs_proto::v1::{BreakLocksRep, BreakLocksReq, LockIdRep, LockIdReq};

#[test]
fn only_an_administrator_with_write_access_breaks_locks_and_is_audited() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let audit = directory.path().join("audit");
        let site = Site::start_with(&["--audit", audit.to_str().unwrap()]).await;
        let file_id = Scene::new(&site).await.file;
        let admin = site.member("alice", &["--root", "--admin"]).await;
        let lock = LockIdReq { user: root(), file_id, write: true, wait_ms: 20_000 };
        done::<LockIdRep>(&admin, "dfs.v1.Locks.Lock", bytes(lock)).await;
        let request = bytes(BreakLocksReq { user: root(), place: place("mine/file") });
        let method = methods().into_iter().find(|method| method.name() == "BreakLocks").unwrap();
        for (name, rights) in
            [("user", &["--root"][..]), ("monitor", &["--root", "--admin", "--read-only"])]
        {
            let output = site.member(name, rights).await.call(&method, request.clone()).await;
            let is_denied = |status: &tonic::Status| status.code() == tonic::Code::PermissionDenied;
            assert!(
                matches!(&output, Outcome::NoCall(status) if is_denied(status)),
                "{name}: {output:?}"
            );
        }
        let reply: BreakLocksRep = done(&admin, "dfs.v1.Admin.BreakLocks", request).await;
        assert_eq!(reply.broken.len(), 1);
        let log = std::fs::read_to_string(audit).unwrap();
        let words = ["\"break-lock\"", "alice", "/mine/file", "write lock of 'test'"];
        assert!(log.lines().any(|line| words.iter().all(|word| line.contains(word))), "{log}");
    });
}
