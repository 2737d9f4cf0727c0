//! Metadata that was served with authentication is never served without it.

use super::*;
use std::fs;

fn administer(command: &str, data: &Path) -> std::process::Output {
    let mut program = Command::new(env!("CARGO_BIN_EXE_dfs-server"));
    program.args([command, "--data"]).arg(data).output().unwrap()
}

/// A stopped server with the file `a`, whose last start required authentication.
async fn served_with_authentication(dir: &Path) -> Server {
    let mut server = start(dir, "data", &[]);
    write(&server, &["a"]).await;
    server.kill();
    assert!(administer("secure", &server.data_dir).status.success());
    server.begin();
    assert_requires_authentication(&server).await;
    server.kill();
    server
}

async fn assert_requires_authentication(server: &Server) {
    let refused = client(server).await.admin.status(StatusReq {}).await.unwrap_err();
    assert!(refused.message().contains("requires authentication"), "{refused}");
}

#[tokio::test]
async fn regression_metadata_is_not_served_from_a_directory_without_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = served_with_authentication(dir.path()).await;
    let (keys, saved) = (server.data_dir.join("security"), dir.path().join("saved"));
    // As `dfs-server metadata --from` leaves a new directory.
    fs::rename(&keys, &saved).unwrap();
    fs::write(server.data_dir.join("format"), "dfs 1\n").unwrap();
    let refusal = server.refusal().await;
    assert!(refusal.contains("has no directory 'security'"), "{refusal}");
    fs::rename(&saved, &keys).unwrap();
    server.begin();
    assert_requires_authentication(&server).await;
}

#[tokio::test]
async fn new_keys_replace_lost_ones() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = served_with_authentication(dir.path()).await;
    fs::remove_dir_all(server.data_dir.join("security")).unwrap();
    fs::write(server.data_dir.join("format"), "dfs 1\n").unwrap();
    assert!(server.refusal().await.contains("`dfs-server secure`"));
    assert!(administer("secure", &server.data_dir).status.success());
    server.begin();
    assert_requires_authentication(&server).await;
}
