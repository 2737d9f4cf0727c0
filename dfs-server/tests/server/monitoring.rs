//! Monitoring calls: which clients cache a file, and the traffic of each client.

use crate::harness::program::{Program, at, header, pieces, root};
use crate::harness::{Client, DEADLINE, Running, run};
use dfs_core::Code;
use dfs_proto::call::Reply;
use dfs_proto::v1::*;
use tokio::time::timeout;

async fn who_has(program: &mut Program, path: &str) -> dfs_core::Result<WhoHasRep> {
    let request = WhoHasReq { user: root(), place: at(path), page: None };
    program.admin.who_has(request).await.unwrap().into_inner().into_result()
}

/// The session, version and write flag of each holder.
fn holders(found: &WhoHasRep) -> Vec<(u64, u64, bool)> {
    found.holders.iter().map(|holder| (holder.sid, holder.ver, holder.writes)).collect()
}

#[test]
fn who_has_lists_caching_clients_with_their_versions() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut program = Program::new(&server).await;
        program.store(pieces(header("f"), b"one", 0)).await.unwrap();
        assert_eq!(holders(&who_has(&mut program, "f").await.unwrap()), []);

        let mut reader = Client::connect(&server, 1).await;
        let mut control = reader.attach().await;
        let file = reader.lookup("f").await.attr.unwrap();
        let watch = WatchTableReq { user: root(), place: at(""), flat: false };
        let mut watcher = program.paths.watch_table(watch).await.unwrap().into_inner();
        assert!(watcher.message().await.unwrap().unwrap().complete);
        let (old, sid) = (file.content_ver, reader.rep.sid);
        let found = who_has(&mut program, "f").await.unwrap();
        assert_eq!((found.ver, holders(&found)), (old, vec![(sid, old, false), (0, old, false)]));
        assert_eq!(found.holders[0].client, "test");

        // The change does not take effect until the reader acknowledges it.
        let stored = tokio::spawn({
            let mut program = Program::new(&server).await;
            async move { program.store(pieces(header("f"), b"two", 0)).await.unwrap() }
        });
        let (number, _) = control.push().await;
        let found = who_has(&mut program, "f").await.unwrap();
        assert!(found.ver == old && holders(&found).contains(&(sid, old, false)), "{found:?}");
        // The reader has the file open, and keeps reading the old version.
        let keep = vec![Version { ino: file.ino, ver: old }];
        control.say(from_client::Kind::Ack(Ack { number, open: vec![file.ino], keep })).await;
        let new = stored.await.unwrap().attr.unwrap().content_ver;
        let told = async {
            while watcher
                .message()
                .await
                .unwrap()
                .unwrap()
                .nodes
                .iter()
                .all(|node| node.attr.as_ref().is_none_or(|attr| attr.content_ver != new))
            {
            }
        };
        timeout(DEADLINE, told).await.expect("the watcher is notified");
        let found = who_has(&mut program, "f").await.unwrap();
        assert_eq!((found.ver, holders(&found)), (new, vec![(sid, old, false), (0, new, false)]));

        let close = reader.ask(CloseReq::default());
        reader.session.close(close).await.unwrap();
        drop(watcher);
        let mut writer = Client::connect(&server, 2).await;
        let made = writer.create("g").await.attr.unwrap();
        let found = who_has(&mut program, "g").await.unwrap();
        assert_eq!(holders(&found), [(writer.rep.sid, made.content_ver, true)]);
        assert_eq!(who_has(&mut program, "nothing").await.unwrap_err().code, Code::NotFound);
        let by_number = Some(Place { at: Some(place::At::FileId(made.ino)) });
        let request = WhoHasReq { user: root(), place: by_number, page: None };
        let refused = program.admin.who_has(request).await.unwrap().into_inner().into_result();
        assert_eq!(refused.unwrap_err().code, Code::Invalid);
        server.kill().await;
    });
}

#[test]
fn regression_watcher_receives_a_change_that_was_in_flight_when_it_started() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut program = Program::new(&server).await;
        program.store(pieces(header("f"), b"one", 0)).await.unwrap();
        let mut reader = Client::connect(&server, 1).await;
        let mut control = reader.attach().await;
        reader.lookup("f").await;
        let mut other = Program::new(&server).await;
        let stored = tokio::spawn(async move {
            other.store(pieces(header("f"), b"two!", 0)).await.unwrap().attr.unwrap()
        });
        // The store waits for the reader's acknowledgement.
        let (number, _) = control.push().await;
        let watch = WatchTableReq { user: root(), place: at(""), flat: false };
        let mut watcher = program.paths.watch_table(watch).await.unwrap().into_inner();
        let table = watcher.message().await.unwrap().unwrap();
        assert!(table.complete && table.nodes[0].attr.as_ref().unwrap().size == 3, "{table:?}");
        control.ack(number).await;
        let new = stored.await.unwrap();
        let told = timeout(DEADLINE, watcher.message()).await.expect("the change is sent");
        assert_eq!(told.unwrap().unwrap().nodes[0].attr.as_ref(), Some(&new));
        server.kill().await;
    });
}

#[test]
fn bytes_are_counted_for_the_client_that_sent_or_asked_for_them() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        let mut program = Program::new(&server).await;
        program.store(pieces(header("large"), &[7; 3_000_000], 1 << 30)).await.unwrap();
        let fetch = FetchReq { user: root(), place: at("large"), ..FetchReq::default() };
        let mut fetched = program.paths.fetch(fetch).await.unwrap().into_inner();
        while !fetched.message().await.unwrap().unwrap().end {}
        // Connect only now: a minimal client would not acknowledge invalidations.
        let mut mount = Client::connect(&server, 1).await;
        let file = mount.make("small", b"12345").await;
        let request = mount.ask(GetContentReq { ino: file.ino, ..GetContentReq::default() });
        mount.coherence.get_content(request).await.unwrap();

        let traffic = program.admin.traffic(TrafficReq {}).await.unwrap().into_inner();
        let mut counts: Vec<_> = traffic
            .clients
            .iter()
            .map(|c| (c.sid, c.calls, c.read_bytes, c.written_bytes))
            .collect();
        counts.sort_unstable();
        // Create, commit and read; store and fetch.
        assert_eq!(counts, [(0, 2, 3_000_000, 3_000_000), (mount.rep.sid, 3, 5, 5)]);
        server.kill().await;
    });
}
