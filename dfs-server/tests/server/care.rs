//! Online checks: corruption is found, reported and repaired, and there are no false positives.

use crate::harness::process::{Process, until_it_listens};
use crate::harness::program::{Program, at, root};
use crate::harness::{Client, Running, run};
use dfs_core::limits::{CHECKSUM_BLOCK, STRIPE_UNIT};
use dfs_core::new_inode;
use dfs_core::{Code, Ino, Seq};
use dfs_proto::call::Reply;
use dfs_proto::v1::care_client::CareClient;
use dfs_proto::v1::*;
use dfs_server::storage::metadata::{Batch, Durability, Inode, MetaStore, Read, SqliteStore};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tonic::transport::Channel;

async fn care(server: &Running) -> CareClient<Channel> {
    CareClient::new(until_it_listens(server).await)
}

/// The findings of a check: path or inode, problem, and repair.
async fn found(server: &Running, request: CheckReq) -> Vec<[String; 3]> {
    let request = CheckReq { user: root(), ..request };
    let mut replies = care(server).await.check(request).await.unwrap().into_inner();
    let mut all = Vec::new();
    loop {
        let reply = replies.message().await.unwrap().expect("the stream has an end marker");
        let reply = reply.into_result().unwrap();
        all.extend(reply.findings.into_iter().map(|finding| {
            let who = finding.path.unwrap_or_else(|| format!("inode {}", finding.file_id));
            // Object names differ between runs.
            let what = finding.what.split(": object").next().unwrap().to_owned();
            let why = finding.what.rsplit_once(".0 ").map_or("", |(_, why)| why);
            [who, if why.is_empty() { what } else { format!("{what}: {why}") }, finding.repair]
        }));
        if reply.end {
            assert_eq!(reply.done_bytes, reply.all_bytes);
            all.sort();
            return all;
        }
    }
}

fn object_of(data: &Path, ino: u64) -> PathBuf {
    let dirs = fs::read_dir(data.join("objects")).unwrap().map(|dir| dir.unwrap().path());
    let leaves = dirs
        .filter(|dir| dir.is_dir())
        .flat_map(|dir| fs::read_dir(dir).unwrap().map(|leaf| leaf.unwrap().path()));
    let mut files = leaves.filter(|leaf| leaf.is_dir()).flat_map(|leaf| {
        fs::read_dir(leaf).unwrap().map(|file| file.unwrap().path()).collect::<Vec<_>>()
    });
    let begin = format!("{ino}.");
    files.find(|path| path.file_name().unwrap().to_str().unwrap().starts_with(&begin)).unwrap()
}

fn findings<const N: usize>(of: [[&str; 3]; N]) -> Vec<[String; 3]> {
    of.map(|finding| finding.map(str::to_owned)).into()
}

const LOST: [[&str; 3]; 2] = [
    ["missing", "bytes 0 to 200000 are lost: is missing", ""],
    ["short", "bytes 0 to 200000 are lost: is cut off or damaged", ""],
];
const FLIPPED: [&str; 3] =
    ["flipped", "bytes 65536 to 131072 are lost: is not as it was written", ""];

/// Creates the files to be corrupted, and returns their inode numbers by name.
async fn make_files(data: &Path) -> BTreeMap<&'static str, u64> {
    let (process, server) = Process::start(data);
    until_it_listens(&server).await;
    let mut program = Program::new(&server).await;
    let mut inos = BTreeMap::new();
    for name in ["missing", "short", "flipped", "links", "nowhere", "unnamed", "whole"] {
        let bytes = if inos.len() < 3 { vec![7; 200_000] } else { name.into() };
        inos.insert(name, program.put(name, &bytes).await.attr.unwrap().ino);
    }
    assert_eq!(found(&server, CheckReq { data: true, ..Default::default() }).await, findings([]));
    drop(program);
    process.stop().await;
    inos
}

fn corrupt(data: &Path, inos: &BTreeMap<&str, u64>) {
    let open = |name| {
        let path = object_of(data, inos[name]);
        (OpenOptions::new().write(true).open(&path).unwrap(), path)
    };
    fs::remove_file(open("missing").1).unwrap();
    open("short").0.set_len(150_000).unwrap();
    open("flipped").0.write_all_at(&[8], CHECKSUM_BLOCK + 5).unwrap();
    // Through the store, so that the row has a valid checksum.
    let store = SqliteStore::open(&data.join("meta.db")).unwrap();
    let mut row = store.inode(Ino(inos["links"])).unwrap().unwrap();
    row.attr.nlink = 5;
    let batch = Batch { inodes: [(row.attr.ino, Some(row))].into(), ..Batch::default() };
    store.commit(store.epoch().unwrap(), Seq(0), &batch, Durability::Strict).unwrap();
    drop(store);
    let meta = rusqlite::Connection::open(data.join("meta.db")).unwrap();
    for (sql, name) in [
        ("DELETE FROM inode WHERE ino = ?1", "nowhere"),
        ("DELETE FROM stripe WHERE ino = ?1", "nowhere"),
        ("DELETE FROM dentry WHERE ino = ?1", "unnamed"),
    ] {
        assert_eq!(meta.execute(sql, [inos[name].cast_signed()]).unwrap(), 1, "{sql}");
    }
}

#[test]
fn check_reports_corruption_and_repairs_what_it_can() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let inos = make_files(&data).await;
        corrupt(&data, &inos);
        let (_process, server) = Process::start(&data);
        let nowhere =
            format!("entry nowhere refers to inode {}, which does not exist", inos["nowhere"]);
        let unnamed = format!("inode {}", inos["unnamed"]);
        let now = format!("it is /lost+found/#{} now", inos["unnamed"]);
        let of_names = [
            ["", "entry count is 7, expected 6", "corrected"],
            [&unnamed, "no directory entry refers to it", &now],
            ["links", "link count is 5, expected 1", "corrected"],
            ["nowhere", &nowhere, "the name was removed"],
        ];
        let plain = of_names.map(|[who, what, _]| [who, what, ""]);
        let expected = |more: &[[&str; 3]]| {
            let all = [&LOST[..], more].concat();
            let mut all: Vec<_> = all.iter().map(|one| one.map(str::to_owned)).collect();
            all.sort();
            all
        };
        assert_eq!(found(&server, CheckReq::default()).await, expected(&plain));
        let data = CheckReq { data: true, ..CheckReq::default() };
        assert_eq!(
            found(&server, data.clone()).await,
            expected(&[&plain[..], &[FLIPPED]].concat())
        );
        let repair = CheckReq { repair: true, ..CheckReq::default() };
        let usage = ["inode 0", "5 counts of usage are wrong", "they were recounted"];
        assert_eq!(found(&server, repair).await, expected(&[&of_names[..], &[usage]].concat()));
        assert_eq!(found(&server, data).await, expected(&[FLIPPED]));
        let mut program = Program::new(&server).await;
        let path = format!("lost+found/#{}", inos["unnamed"]);
        assert_eq!(program.get(&path, None).await.unwrap(), b"unnamed");
        assert_eq!(program.stat("links").await.unwrap().nlink, 1);
        assert_eq!(program.stat("nowhere").await.unwrap_err().code, Code::NotFound);
        assert_eq!(program.get("whole", None).await.unwrap(), b"whole");
    });
}

#[test]
fn check_during_changes_finds_nothing() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (_process, server) = Process::start(&dir.path().join("data"));
        until_it_listens(&server).await;
        let change = async {
            let mut program = Program::new(&server).await;
            for n in 0_usize.. {
                let (name, other) = (format!("a/{}", n % 7), format!("b/{}", n % 5));
                program.make_dir("a").await;
                program.make_dir(&format!("b/{n}/c")).await;
                program.put(&name, &vec![n as u8; 1 + n * 7919 % 150_000]).await;
                let to =
                    MoveReq { user: root(), from: at(&name), to: at(&other), noreplace: false };
                program.paths.r#move(to).await.unwrap().into_inner().into_result().ok();
                if n % 3 == 0 {
                    program.delete("b", true).await.unwrap();
                }
            }
        };
        let check = async {
            for n in 0..25 {
                let request =
                    CheckReq { data: n % 2 == 0, repair: n % 5 == 0, ..CheckReq::default() };
                assert_eq!(found(&server, request).await, findings([]), "check {n}");
            }
        };
        tokio::select! {
            () = change => unreachable!("it never ends"),
            () = check => {}
        }
    });
}

#[test]
fn leaked_orphan_inode_is_found_and_freed() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (store, epoch) = {
            let server = server.server.as_ref().unwrap();
            (server.store.clone(), server.leader_epoch)
        };
        let kind = dfs_core::attr::Kind::File;
        let mut attr = new_inode::blank(Ino(77), kind, dfs_core::time::Timestamp::default());
        attr.nlink = 0;
        let mut batch = Batch::default();
        batch.inodes.insert(Ino(77), Some(Inode { attr, unit: STRIPE_UNIT }));
        store.commit(epoch, Seq(u64::MAX), &batch, Durability::Strict).unwrap();
        let what = "removed, and its space was not freed";
        let repair = CheckReq { repair: true, ..CheckReq::default() };
        let wrong = findings([["inode 77", what, "its space is freed"]]);
        assert_eq!(found(&server, repair).await, wrong);
        assert_eq!(found(&server, CheckReq::default()).await, findings([]));
        assert_eq!(store.inode(Ino(77)).unwrap(), None);
    });
}

#[test]
fn unreferenced_objects_are_counted_before_removal() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let (_process, server) = Process::start(&data);
        until_it_listens(&server).await;
        let mut program = Program::new(&server).await;
        let ino = program.put("file", &[1; 100_000]).await.attr.unwrap().ino;
        let object = object_of(&data, ino);
        let left = object.with_file_name(format!("{ino}.1.0"));
        fs::copy(&object, &left).unwrap();
        let old = SystemTime::now() - Duration::from_secs(3600);
        File::options().write(true).open(&left).unwrap().set_modified(old).unwrap();
        for dry_run in [true, false] {
            let request = CleanReq { user: root(), dry_run, ..CleanReq::default() };
            let reply = care(&server).await.clean(request).await.unwrap().into_inner();
            let bytes = fs::metadata(&left).unwrap().len();
            let waiting = CleanRep {
                waiting: 1,
                waiting_bytes: bytes,
                kept: 2,
                has_quarantine: true,
                ..CleanRep::default()
            };
            assert_eq!(reply, waiting);
        }
        let stranger = Some(User { uid: 12345, ..User::default() });
        let request = CleanReq { user: stranger.clone(), dry_run: true, ..CleanReq::default() };
        let refused = care(&server).await.clean(request).await.unwrap().into_inner().into_result();
        assert_eq!(refused.unwrap_err().code, Code::NotPermitted);
        let request = BackupReq { user: stranger, ..BackupReq::default() };
        let replies = care(&server).await.backup(tokio_stream::iter([request])).await;
        let first = replies.unwrap().into_inner().message().await.unwrap().unwrap();
        assert_eq!(first.into_result().unwrap_err().code, Code::NotPermitted);
    });
}

#[test]
fn regression_file_with_lost_data_is_returned_without_inline_data() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let file = Program::new(&server).await.put("f", &[7; 100_000]).await.attr.unwrap();
        fs::remove_file(object_of(dir.path(), file.ino)).unwrap();
        let mut client = Client::connect(&server, 1).await;
        let request =
            GetContentReq { ino: file.ino, data_max_bytes: 1 << 20, ..Default::default() };
        let request = client.ask(request);
        let content = client.coherence.get_content(request).await.unwrap();
        let content = content.into_inner().into_result().unwrap();
        assert_eq!((content.data, content.manifest.unwrap().extents.len()), (None, 1));
    });
}

#[test]
fn regression_earlier_backup_client_is_told_to_keep_lost_data_of_the_trash() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        server.server.as_ref().unwrap().timeline.enable().await.unwrap();
        let mut program = Program::new(&server).await;
        let file = program.put("f", &[7; 100_000]).await.attr.unwrap();
        program.delete("f", false).await.unwrap();
        fs::remove_file(object_of(dir.path(), file.ino)).unwrap();
        let counts = async |keeps_omitted| {
            let request = BackupReq {
                user: root(),
                keeps_damaged: true,
                keeps_omitted,
                ..BackupReq::default()
            };
            let replies = care(&server).await.backup(tokio_stream::iter([request])).await;
            let first = replies.unwrap().into_inner().message().await.unwrap().unwrap();
            (first.damaged.len(), first.omitted.len())
        };
        let is_only_in_trash = async {
            while counts(true).await != (0, 1) {
                // Poll until the inode is freed.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(100), is_only_in_trash).await.unwrap();
        assert_eq!(counts(false).await, (1, 0));
    });
}
