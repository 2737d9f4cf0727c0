//! Starts that must fail before they take an epoch, and starts that need no cluster options.

use super::cluster::{store, until_registered};
use super::*;
use dfs_proto::v1::DrainReq;
use dfs_server::storage::metadata::{self, MetaStore};
use std::net::TcpListener;

#[tokio::test]
async fn regression_start_with_a_wrong_option_takes_no_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start(dir.path(), "server", &[]);
    write(&server, &["a"]).await;
    server.kill();
    let database = server.data_dir.join("meta.db");
    let epoch = || metadata::open(&database).unwrap().epoch().unwrap();
    let before = epoch();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let (taken, missing) = (taken.local_addr().unwrap(), dir.path().join("missing/file"));
    let (missing, source) = (missing.display(), tempfile::tempdir().unwrap());
    for (args, cause) in [
        (format!("--listen={taken}"), "cannot listen"),
        (format!("--http-listen={taken}"), "cannot listen"),
        (format!("--metrics-listen={taken}"), "cannot listen"),
        (format!("--listen=unix:{missing}"), "cannot listen"),
        (format!("--import={}", source.path().display()), "has files already"),
        (format!("--audit={missing}"), "require authentication"),
        (format!("--secure --audit={missing}"), "audit file"),
        (format!("--secure --tls-cert={missing} --tls-key={missing}"), "missing/file"),
        (format!("--secure --client-ca={missing}"), "missing/file"),
    ] {
        server.args = args.split(' ').map(str::to_owned).collect();
        let refusal = server.refusal().await;
        assert!(refusal.contains(cause), "{args}: {refusal}");
        assert_eq!(epoch(), before, "{args}");
    }
}

#[tokio::test]
async fn regression_file_stores_are_used_without_num_file_servers() {
    let dir = tempfile::tempdir().unwrap();
    let mut names = start(dir.path(), "names", &["--replicas=1"]);
    write(&names, &["a"]).await;
    let other = store(dir.path(), "other", &names);
    until_registered(&names, 2).await;
    let request = DrainReq { store: names.address.clone(), undo: false };
    names.names().drain(request).await.unwrap().into_inner().into_result().unwrap();
    until("the file moves", async || {
        (objects(&other).len() == 1 && objects(&names).is_empty()).then_some(())
    })
    .await;
    names.kill();
    names.begin();
    assert_readable(&names, &["a"]).await;
}
