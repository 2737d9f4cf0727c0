//! The guarantees of the path API, for clients without a mount.

use crate::harness::program::{MIB, Program, at, header, pieces, rest, root};
use crate::harness::{Client, Control, Running, run};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use dfs_server::nameserver::{RootDir, Settings};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

fn noise(len: usize, seed: u8) -> Vec<u8> {
    (0..len).map(|at| ((at >> 8) as u8) ^ (at as u8).wrapping_mul(31) ^ seed).collect()
}

#[test]
fn stored_file_is_intact_for_any_length_and_holes() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        for (len, hole) in
            [(0, 0), (5, 0), (64 << 10, 7), ((64 << 10) + 1, 0), (4 * MIB, 0), (9 * MIB, 70_000)]
        {
            let mut bytes = noise(len, 1);
            let stored = a.store(pieces(header("f"), &bytes, hole)).await.unwrap();
            bytes.resize(len + hole as usize, 0);
            assert_eq!(stored.attr.unwrap().size, bytes.len() as u64);
            assert!(a.get("f", None).await.unwrap() == bytes, "{len} bytes and {hole}");
            let part = Range { off: len as u64 / 2, len: 100 };
            let end = bytes.len().min(len / 2 + 100);
            assert!(a.get("/f", Some(part)).await.unwrap() == bytes[len / 2..end]);
        }
    });
}

#[test]
fn file_of_a_squashed_root_belongs_to_nobody() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let change = |settings| {
            let root = RootDir { mode: 0o777, ..RootDir::default() };
            Settings { root_squash: true, root, ..settings }
        };
        let mut a = Program::new(&Running::start_with(dir.path(), change).await).await;
        for bytes in [&b"new"[..], b"another"] {
            assert_eq!(a.put("f", bytes).await.attr.unwrap().uid, 65_534);
            assert_eq!(a.get("f", None).await.unwrap(), bytes);
        }
    });
}

#[test]
fn truncated_or_corrupt_store_changes_nothing() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        a.put("old", b"as it was").await;
        for path in ["old", "new"] {
            let whole = pieces(header(path), &noise(5 * MIB, 2), 0);
            let cut = whole[..whole.len() - 1].to_vec();
            assert_eq!(a.store(cut).await.unwrap_err().code, Code::Invalid);
            let mut both = whole.clone();
            both[2].hole_bytes = 5;
            assert_eq!(a.store(both).await.unwrap_err().code, Code::Invalid);
            let mut damaged = whole;
            damaged[2].crc = Some(7);
            assert_eq!(a.store(damaged).await.unwrap_err().code, Code::BadChecksum);
        }
        assert_eq!(a.get("old", None).await.unwrap(), b"as it was");
        assert_eq!(a.stat("new").await.unwrap_err().code, Code::NotFound);
    });
}

#[test]
fn fetch_keeps_its_version_when_the_file_is_replaced_and_removed() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        // More than the buffers in between can hold.
        let old = noise(40 * MIB, 3);
        a.put("f", &old).await;
        let mut reading = a.fetching("f", None).await;
        let first = reading.message().await.unwrap().unwrap();
        assert_eq!(first.node.unwrap().attr.unwrap().size, old.len() as u64);
        a.put("f", b"new").await;
        a.delete("f", false).await.unwrap();
        for _ in 0..2 {
            a.admin.collect(CollectReq {}).await.unwrap();
        }
        assert!(rest(&mut reading).await.unwrap() == old);
    });
}

/// Acknowledges a mount's pushes until this grant is recalled, or forever.
async fn answer(control: &mut Control, until: Option<u64>) {
    loop {
        let message = control.message().await;
        match message.kind {
            Some(from_server::Kind::Recall(recall)) if Some(recall.grant) == until => return,
            _ => control.ack(message.push).await,
        }
    }
}

#[test]
fn store_and_delete_wait_for_the_lease_holder() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (mut mount, mut a) = (Client::connect(&server, 1).await, Program::new(&server).await);
        let mut control = mount.attach().await;
        for (name, deletes) in [("stored", false), ("deleted", true)] {
            let created = mount.create(name).await.into_result().unwrap();
            let (attr, grant) = (created.attr.unwrap(), created.grant.unwrap());
            let change = async {
                match deletes {
                    true => a.delete(name, false).await.map(drop),
                    false => a.store(pieces(header(name), b"of the program", 0)).await.map(drop),
                }
            };
            tokio::pin!(change);
            tokio::select! {
                _ = &mut change => panic!("{name} while another client holds the lease"),
                () = answer(&mut control, Some(grant.id)) => {}
            }
            let mut commit = mount.inline(&attr, &grant, b"of the mount");
            commit.release = true;
            let saved = mount.coherence.commit(commit).await.unwrap().into_inner();
            saved.into_result().unwrap();
            tokio::select! {
                changed = change => changed.unwrap(),
                () = answer(&mut control, None) => unreachable!("it never returns"),
            }
        }
        assert_eq!(a.get("stored", None).await.unwrap(), b"of the program");
        assert_eq!(a.stat("deleted").await.unwrap_err().code, Code::NotFound);
    });
}

#[test]
fn store_holds_the_lease_until_its_stream_ends_or_breaks() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start_without_expiry(dir.path()).await;
        let (mut a, mut b) = (Program::new(&server).await, Program::new(&server).await);
        a.put("f", b"old").await;
        let (tx, rx) = mpsc::channel(1);
        let first = StoreReq { header: Some(header("f")), ..StoreReq::default() };
        tx.send(first).await.unwrap();
        let storing = tokio::spawn(async move { a.paths.store(ReceiverStream::new(rx)).await });
        let holders = loop {
            let grants = b.admin.grants(GrantsReq::default()).await.unwrap().into_inner().grants;
            if !grants.is_empty() {
                break grants;
            }
        };
        let sessions =
            b.admin.sessions(SessionsReq::default()).await.unwrap().into_inner().sessions;
        let holder = sessions.iter().find(|session| session.sid == holders[0].sid).unwrap();
        assert_eq!(holder.description, "test", "the holder is listed");
        storing.abort();
        drop(tx);
        b.put("f", b"new").await;
        assert_eq!(b.get("f", None).await.unwrap(), b"new");
        let left = b.admin.sessions(SessionsReq::default()).await.unwrap().into_inner().sessions;
        assert!(left.is_empty(), "{left:?}");
    });
}

/// A restarted server waits for mounts to reconnect, but not for path API clients.
#[test]
fn restarted_server_does_not_wait_for_programs() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start_without_expiry(dir.path()).await;
        let mut a = Program::new(&server).await;
        a.put("f", b"old").await;
        let (tx, rx) = mpsc::channel(1);
        let first = StoreReq { header: Some(header("f")), ..StoreReq::default() };
        tx.send(first).await.unwrap();
        let mut b = Program::new(&server).await;
        let storing = tokio::spawn(async move { a.paths.store(ReceiverStream::new(rx)).await });
        while b.admin.grants(GrantsReq::default()).await.unwrap().into_inner().grants.is_empty() {}
        server.kill().await;
        let mut a = Program::new(&Running::start_without_expiry(dir.path()).await).await;
        a.put("f", b"new").await;
        storing.abort();
    });
}

#[test]
fn tree_is_listed_page_by_page_and_removed_as_a_whole() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        let mut expected = vec!["a".to_owned(), "a/b".into(), "a/b/c".into(), "d".into()];
        a.make_dir("t/a/b/c").await;
        a.make_dir("t/d").await;
        for directory in ["a/b", "d"] {
            for n in 0..7 {
                a.put(&format!("t/{directory}/{n}.txt"), b"x").await;
                expected.push(format!("{directory}/{n}.txt"));
            }
        }
        let mut request = ListReq {
            user: root(),
            place: at("t"),
            recursive: true,
            limit: 3,
            ..ListReq::default()
        };
        for glob in ["", "*.txt", "a/**/*.txt"] {
            let (mut found, mut pages) = (Vec::new(), 0);
            request.glob = glob.into();
            loop {
                let page = a.paths.list(request.clone()).await.unwrap().into_inner();
                let page = page.into_result().unwrap();
                assert!(page.nodes.len() <= 3);
                found.extend(page.nodes.into_iter().map(|node| node.path));
                (request.after, pages) = (page.next, pages + 1);
                if request.after.is_empty() {
                    break;
                }
            }
            found.sort();
            let mut wanted = expected.clone();
            wanted.retain(|path| match glob {
                "" => true,
                "*.txt" => path.ends_with(".txt"),
                _ => path.ends_with(".txt") && path.starts_with("a/"),
            });
            wanted.sort();
            assert_eq!(found, wanted, "{glob}");
            assert!(pages > 2);
        }
        assert_eq!(a.delete("t", false).await.unwrap_err().code, Code::NotEmpty);
        assert_eq!(a.delete("t", true).await.unwrap(), 1 + expected.len() as u64);
        assert_eq!(a.stat("t").await.unwrap_err().code, Code::NotFound);
    });
}

async fn copy(a: &mut Program, from: &str, to: &str, noreplace: bool) -> dfs_core::Result<Attr> {
    let request = CopyReq { user: root(), from: at(from), to: at(to), noreplace };
    let copied = a.paths.copy(request).await.unwrap().into_inner().into_result()?;
    Ok(copied.node.unwrap().attr.unwrap())
}

#[test]
fn copy_is_complete_and_outlives_its_source() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        for (name, len, hole) in [("empty", 0, 0), ("small", 5, 0), ("long", 9 * MIB, 70_000)] {
            let mtime = Some(Timestamp { seconds: 1_000_000_000, nanos: 7 });
            let how = StoreHeader { mode: Some(0o640), mtime, ..header(name) };
            let mut bytes = noise(len, 4);
            a.store(pieces(how, &bytes, hole)).await.unwrap();
            bytes.resize(len + hole as usize, 0);
            a.put("old", &noise(5 * MIB, 5)).await;
            for to in ["new", "old"] {
                let copied = copy(&mut a, name, to, false).await.unwrap();
                assert_eq!((copied.size, copied.mtime), (bytes.len() as u64, mtime), "{name}");
                assert_eq!(copied.mode, if to == "new" { 0o640 } else { 0o644 });
            }
            a.delete(name, false).await.unwrap();
            for _ in 0..2 {
                a.admin.collect(CollectReq {}).await.unwrap();
            }
            for to in ["new", "old"] {
                assert!(a.get(to, None).await.unwrap() == bytes, "{name} as {to}");
                a.delete(to, false).await.unwrap();
            }
        }
    });
}

#[test]
fn failed_copy_changes_nothing() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        a.make_dir("d").await;
        a.put("f", b"f").await;
        a.put("g", b"g").await;
        for (from, to, noreplace, code) in [
            ("f", "f", false, Code::Invalid),
            ("f", "g", true, Code::Exists),
            ("f", "d", false, Code::IsDirectory),
            ("d", "e", false, Code::IsDirectory),
            ("none", "e", false, Code::NotFound),
            ("f", "none/e", false, Code::NotFound),
        ] {
            let refused = copy(&mut a, from, to, noreplace).await.unwrap_err();
            assert_eq!(refused.code, code, "{from} to {to}: {refused}");
        }
        let user = Some(User { uid: 1000, gid: 1000, ..User::default() });
        let request = CopyReq { user, from: at("f"), to: at("g"), noreplace: false };
        let refused = a.paths.copy(request).await.unwrap().into_inner().into_result();
        assert_eq!(refused.unwrap_err().code, Code::AccessDenied);
        assert_eq!(a.get("g", None).await.unwrap(), b"g");
        assert_eq!(a.stat("e").await.unwrap_err().code, Code::NotFound);
    });
}

#[test]
fn client_has_the_permissions_of_its_user() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        let secret = StoreHeader { mode: Some(0o600), ..header("secret") };
        a.store(pieces(secret, b"x", 0)).await.unwrap();
        let other_user = Some(User { uid: 1000, gid: 1000, ..User::default() });
        for user in [None, other_user] {
            let request =
                FetchReq { user: user.clone(), place: at("secret"), ..FetchReq::default() };
            let mut stream = a.paths.fetch(request).await.unwrap().into_inner();
            assert_eq!(rest(&mut stream).await.unwrap_err().code, Code::AccessDenied);
            for path in ["secret", "new"] {
                let foreign = StoreHeader { user: user.clone(), ..header(path) };
                let refused = a.store(pieces(foreign, b"y", 0)).await.unwrap_err();
                assert_eq!(refused.code, Code::AccessDenied, "{path}");
            }
            let request = DeleteReq { user, place: at("secret"), ..DeleteReq::default() };
            let refused = a.paths.delete(request).await.unwrap().into_inner();
            assert_eq!(refused.into_result().unwrap_err().code, Code::AccessDenied);
        }
    });
}

#[test]
fn conditional_store_succeeds_only_for_the_named_version() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        let on = |version| StoreHeader { if_version: Some(version), ..header("f") };
        let moved = |error: dfs_core::FsError| assert_eq!(error.code, Code::StaleVersion);
        moved(a.store(pieces(on(9), b"1", 0)).await.unwrap_err());
        let first = a.store(pieces(on(0), b"1", 0)).await.unwrap().attr.unwrap().content_ver;
        moved(a.store(pieces(on(0), b"2", 0)).await.unwrap_err());
        a.store(pieces(on(first), b"2", 0)).await.unwrap();
        moved(a.store(pieces(on(first), b"3", 0)).await.unwrap_err());
        assert_eq!(a.get("f", None).await.unwrap(), b"2");
    });
}

#[test]
fn invalid_path_is_refused() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut a = Program::new(&Running::start(dir.path()).await).await;
        a.put("f", b"x").await;
        for (path, code) in [
            ("a/../f", Code::Invalid),
            ("f/x", Code::NotDirectory),
            ("none/x", Code::NotFound),
            (&"x".repeat(300), Code::NameTooLong),
        ] {
            assert_eq!(a.store(pieces(header(path), b"", 0)).await.unwrap_err().code, code);
        }
        assert_eq!(a.store(pieces(header("/"), b"", 0)).await.unwrap_err().code, Code::Busy);
        assert_eq!(a.stat("//f/.").await.unwrap().size, 1);
    });
}

#[test]
fn uploads_that_wait_for_a_writer_do_not_stall_their_connection() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let (mut holder, mut a) = (Program::new(&server).await, Program::new(&server).await);
        a.put("held", b"old").await;
        let (writer, requests) = mpsc::channel(1);
        let first = StoreReq { header: Some(header("held")), ..StoreReq::default() };
        writer.send(first).await.unwrap();
        tokio::spawn(async move { holder.paths.store(ReceiverStream::new(requests)).await });
        while a.admin.grants(GrantsReq::default()).await.unwrap().into_inner().grants.is_empty() {}
        let mut waiting = tokio::task::JoinSet::new();
        for _ in 0..8 {
            let (mut paths, upload) =
                (a.paths.clone(), pieces(header("held"), &vec![1; 4 * MIB], 0));
            waiting.spawn(async move { paths.store(tokio_stream::iter(upload)).await });
        }
        for n in 0..20 {
            a.put(&format!("other{n}"), &vec![2; MIB / 2]).await;
        }
        assert!(waiting.try_join_next().is_none(), "the other files waited for these uploads");
    });
}

#[test]
fn listings_and_watch_events_of_long_paths_are_bounded_in_bytes() {
    use dfs_core::limits::PAGE_PATH_BYTES;
    use prost::Message;
    const FILES: usize = 600;
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut a = Program::new(&server).await;
        let deep = vec!["d".repeat(250); 15].join("/");
        for n in 0..FILES {
            a.make_dir(&format!("t/{deep}/{n}")).await;
        }
        let is_small = |len: usize| len < 3 * PAGE_PATH_BYTES;
        let mut list =
            ListReq { user: root(), place: at("t"), recursive: true, ..Default::default() };
        let mut listed = 0;
        while listed == 0 || !list.after.is_empty() {
            let page =
                a.paths.list(list.clone()).await.unwrap().into_inner().into_result().unwrap();
            assert!(is_small(page.encoded_len()), "a page of {} bytes", page.encoded_len());
            (list.after, listed) = (page.next, listed + page.nodes.len());
        }
        let watch = WatchTableReq { user: root(), place: at("t"), ..WatchTableReq::default() };
        let mut table = a.paths.watch_table(watch).await.unwrap().into_inner();
        let (mut watched, mut is_complete) = (0, false);
        while !is_complete {
            let event = table.message().await.unwrap().unwrap();
            assert!(is_small(event.encoded_len()), "an event of {} bytes", event.encoded_len());
            (watched, is_complete) = (watched + event.nodes.len(), event.complete);
        }
        assert_eq!((listed, watched), (FILES + 15, FILES + 15));
    });
}
