//! Operator mistakes on real processes: nothing is deleted without evidence (`docs/admin/safety.md`).

mod authentication;
mod cluster;
mod drain;
mod growth;
mod health;
mod single;
mod starts;

use crate::cluster::site::{Server, until};
use crate::harness::Running;
use crate::harness::process::until_it_listens;
use crate::harness::program::{Program, root};
use dfs_proto::call::Reply;
use dfs_proto::v1::care_client::CareClient;
use dfs_proto::v1::{CleanRep, CleanReq, StatusRep, StatusReq};
use std::path::{Path, PathBuf};
use std::process::Command;

fn start(dir: &Path, name: &str, args: &[&str]) -> Server {
    Server::with_timers(dir.join(name), args, Some("collection=200ms,repair=500ms"))
}

async fn client(server: &Server) -> Program {
    let running = Running::at(format!("http://{}", server.address));
    until_it_listens(&running).await;
    Program::new(&running).await
}

async fn status(server: &Server) -> StatusRep {
    client(server).await.admin.status(StatusReq {}).await.unwrap().into_inner()
}

async fn id(server: &Server) -> String {
    format!("{:016x}", status(server).await.file_system_id)
}

/// One object of data that depends on the name.
fn content(name: &str) -> Vec<u8> {
    name.bytes().cycle().take(100_000).collect()
}

async fn write(server: &Server, names: &[&str]) {
    let mut client = client(server).await;
    for name in names {
        client.put(name, &content(name)).await;
    }
}

async fn assert_readable(server: &Server, names: &[&str]) {
    for name in names {
        let read = async || client(server).await.get(name, None).await.ok();
        assert!(until(name, read).await == content(name), "{name}");
    }
}

/// Runs `dfs gc` as soon as the server allows it.
async fn gc(server: &Server, request: CleanReq) -> CleanRep {
    until("the collector runs", async || {
        let request = CleanReq { user: root(), ..request.clone() };
        let reply = CareClient::new(server.channel()).clean(request).await.ok()?;
        reply.into_inner().into_result().ok()
    })
    .await
}

async fn until_quarantined(server: &Server, count: u64) {
    until("objects are quarantined", async || {
        (gc(server, CleanReq::default()).await.quarantined == count).then_some(())
    })
    .await;
}

/// The names of a stopped or running server's objects in service, without metadata records.
fn objects(server: &Server) -> Vec<String> {
    let list =
        |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path());
    let files = list(server.data_dir.join("objects")).flat_map(list).flat_map(list);
    let names = files.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned());
    names.filter(|name| name.split('.').next().is_some_and(|ino| ino.len() < 12)).collect()
}

/// Replaces the metadata files in `to` with those in `from`.
fn copy_metadata(from: &Path, to: &Path) {
    let script = r#"mkdir -p "$2" && rm -f "$2"/meta.db* && cp "$1"/meta.db* "$2""#;
    assert!(
        Command::new("sh").args(["-c", script, "sh"]).args([from, to]).status().unwrap().success()
    );
}
