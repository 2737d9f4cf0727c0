//! `WatchTable`: the state that a watcher receives matches the tree.

use crate::harness::program::{Program, at, header, pieces, root};
use crate::harness::{DEADLINE, Running, run, seed};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use tokio::time::timeout;
use tonic::Streaming;

/// Size and version of files, by path.
type Snapshot = BTreeMap<String, (u64, u64)>;

/// The state that a watcher has received.
struct Table {
    stream: Streaming<TableRep>,
    known: Snapshot,
    complete: bool,
}

fn shown(node: Node) -> (String, (u64, u64)) {
    let attr = node.attr.unwrap();
    let is_file = attr.kind() == Kind::File;
    (node.path, if is_file { (attr.size, attr.content_ver) } else { (0, 0) })
}

impl Table {
    async fn of(program: &mut Program, path: &str) -> Table {
        Table::told(program, WatchTableReq { place: at(path), ..WatchTableReq::default() }).await
    }

    async fn told(program: &mut Program, request: WatchTableReq) -> Table {
        let request = WatchTableReq { user: root(), ..request };
        let stream = program.paths.watch_table(request).await.unwrap().into_inner();
        Table { stream, known: BTreeMap::new(), complete: false }
    }

    async fn hear(&mut self) -> dfs_core::Result<()> {
        let message = timeout(DEADLINE, self.stream.message()).await.expect("a message in time");
        let told = message.unwrap().expect("the stream stays open").into_result()?;
        if told.begins {
            (self.known, self.complete) = (BTreeMap::new(), false);
        }
        for gone in told.gone {
            let below = format!("{}/", gone.path);
            self.known.retain(|path, _| *path != gone.path && !path.starts_with(&below));
        }
        self.known.extend(told.nodes.into_iter().map(shown));
        self.complete |= told.complete;
        Ok(())
    }

    async fn until(&mut self, wanted: impl Fn(&Table) -> bool) {
        while !wanted(self) {
            self.hear().await.unwrap();
        }
    }
}

async fn listed(program: &mut Program, path: &str) -> Snapshot {
    let mut request =
        ListReq { user: root(), place: at(path), recursive: true, ..ListReq::default() };
    let mut all = BTreeMap::new();
    loop {
        let page = program.paths.list(request.clone()).await.unwrap().into_inner();
        let page = page.into_result().unwrap();
        all.extend(page.nodes.into_iter().map(shown));
        request.after = page.next;
        if request.after.is_empty() {
            return all;
        }
    }
}

fn moving(from: &str, to: &str) -> MoveReq {
    MoveReq { user: root(), from: at(from), to: at(to), noreplace: false }
}

#[test]
fn watcher_gets_a_full_listing_and_then_every_change() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (mut a, mut b) = (Program::new(&server).await, Program::new(&server).await);
        a.make_dir("t/d").await;
        a.put("t/d/f", b"1").await;
        a.put("beside", b"not told").await;
        let mut table = Table::of(&mut b, "t").await;
        table.until(|table| table.complete).await;
        assert_eq!(table.known.keys().collect::<Vec<_>>(), ["d", "d/f"]);
        a.put("t/d/f", b"22").await;
        table.until(|table| table.known["d/f"].0 == 2).await;
        let moved = a.paths.r#move(moving("t/d", "t/e")).await.unwrap().into_inner();
        moved.into_result().unwrap();
        table.until(|table| table.known.contains_key("e/f")).await;
        assert!(!table.known.contains_key("d/f") && !table.known.contains_key("d"));
        a.delete("t/e", true).await.unwrap();
        table.until(|table| table.known.is_empty()).await;
    });
}

#[test]
fn watch_of_an_unreadable_directory_is_refused() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut program = Program::new(&server).await;
        let request =
            MakeDirReq { user: root(), place: at("t"), mode: Some(0o711), ..MakeDirReq::default() };
        program.paths.make_dir(request).await.unwrap().into_inner().into_result().unwrap();
        // Without credentials.
        let request = WatchTableReq { place: at("t"), ..WatchTableReq::default() };
        let mut told = program.paths.watch_table(request).await.unwrap().into_inner();
        let told = timeout(DEADLINE, told.message()).await.unwrap().unwrap().unwrap();
        assert_eq!(told.into_result().unwrap_err().code, Code::AccessDenied);
    });
}

#[test]
fn flat_watch_covers_only_one_directory() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (mut a, mut b) = (Program::new(&server).await, Program::new(&server).await);
        a.make_dir("t/d/e").await;
        a.put("t/d/below", b"1").await;
        a.put("t/f", b"1").await;
        let request = WatchTableReq { place: at("t"), flat: true, ..WatchTableReq::default() };
        let mut table = Table::told(&mut b, request).await;
        table.until(|table| table.complete).await;
        assert_eq!(table.known.keys().collect::<Vec<_>>(), ["d", "f"]);
        a.put("t/d/below", b"22").await;
        a.put("t/f", b"22").await;
        table.until(|table| table.known["f"].0 == 2).await;
        assert_eq!(table.known.keys().collect::<Vec<_>>(), ["d", "f"]);
        let moved = a.paths.r#move(moving("t/f", "t/d/f")).await.unwrap().into_inner();
        moved.into_result().unwrap();
        table.until(|table| table.known.len() == 1).await;
        // The watcher is no longer notified about that file.
        let request = WhoHasReq { user: root(), place: at("t/d/f"), page: None };
        let found = a.admin.who_has(request).await.unwrap().into_inner();
        assert_eq!(found.into_result().unwrap().holders, []);
    });
}

#[test]
fn table_agrees_with_a_listing_after_random_changes() {
    run(async {
        let mut random = StdRng::seed_from_u64(seed());
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (mut a, mut b) = (Program::new(&server).await, Program::new(&server).await);
        let mut table = Table::of(&mut b, "/").await;
        for round in 0..150 {
            let mut path = || {
                let depth = random.random_range(1..4);
                let names: Vec<_> =
                    (0..depth).map(|_| random.random_range(0..3).to_string()).collect();
                names.join("/")
            };
            let (one, other) = (path(), path());
            // Most operations fail, because a path exists or is missing.
            match random.random_range(0..4) {
                0 => drop(a.store(pieces(header(&one), &vec![7; round], 0)).await),
                1 => {
                    let (user, place) = (root(), at(&one));
                    let made = MakeDirReq { user, place, parents: true, ..MakeDirReq::default() };
                    a.paths.make_dir(made).await.unwrap();
                }
                2 => drop(a.paths.r#move(moving(&one, &other)).await.unwrap()),
                _ => drop(a.delete(&one, true).await),
            }
        }
        a.put("last", b"").await;
        table.until(|table| table.complete && table.known.contains_key("last")).await;
        let there = listed(&mut a, "/").await;
        table.until(|table| table.known == there).await;
    });
}

#[test]
fn watcher_that_does_not_read_delays_no_writer() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (mut a, mut b) = (Program::new(&server).await, Program::new(&server).await);
        let mut table = Table::of(&mut b, "/").await;
        for n in 0..300 {
            a.put(&format!("f{n}"), b"x").await;
        }
        a.put("last", b"").await;
        table.until(|table| table.complete && table.known.len() == 301).await;
    });
}

#[test]
fn names_are_found_by_inode_number() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Program::new(&server).await;
        a.make_dir("a/b").await;
        let file = a.put("a/b/f", b"x").await.attr.unwrap().ino;
        let directory = a.stat("a/b").await.unwrap().ino;
        let request = |user| NamesReq { user, file_ids: vec![file, directory, 1, 999] };
        let found = a.paths.names(request(root())).await.unwrap().into_inner();
        let mut paths: Vec<_> =
            found.into_result().unwrap().nodes.into_iter().map(|node| node.path).collect();
        paths.sort();
        assert_eq!(paths, ["", "a/b", "a/b/f"]);
        let set = Some(SetAttr { mode: Some(0o700), ..SetAttr::default() });
        let change = ChangeReq { user: root(), place: at("a"), set };
        a.paths.change(change).await.unwrap().into_inner().into_result().unwrap();
        let found = a.paths.names(request(None)).await.unwrap().into_inner();
        assert_eq!(
            found.into_result().unwrap().nodes.len(),
            1,
            "only the root is visible to all users"
        );
        let absent = Table::of(&mut a, "none").await.hear().await.unwrap_err();
        assert_eq!(absent.code, Code::NotFound);
    });
}
