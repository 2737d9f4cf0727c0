//! Writes whose request is cancelled while their mutation waits for other clients.

use crate::harness::program::{MIB, Program};
use crate::harness::{Client, Running, run};
use bytes::Bytes;
use dfs_core::Ino;
use dfs_server::gc::Collector;

#[test]
fn regression_cancelled_strict_write_keeps_its_objects() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path()).await;
        let (server, paths) = (running.server.clone().unwrap(), running.paths.clone().unwrap());
        let mut program = Program::new(&running).await;
        let ino = Ino(program.put("f", b"old").await.attr.unwrap().ino);
        let mut reader = Client::connect(&running, 1).await;
        let mut control = reader.attach().await;
        assert!(reader.lookup("f").await.mark.unwrap().promised_attr);

        let caller = server.caller(&Client::connect(&running, 2).await.next_caller());
        let data = Bytes::from(vec![7; MIB]);
        let write = || paths.write_range(caller.clone(), ino, Some(0), (data.clone(), false));
        let push = tokio::select! {
            done = write() => panic!("the write did not wait for the reader: {done:?}"),
            (push, _) = control.push() => push,
        };
        Collector::local(server.clone()).collect_now(Default::default()).await.unwrap();
        control.ack(push).await;

        assert!(write().await.unwrap().again, "the retry gets the result of the first request");
        assert!(program.get("f", None).await.unwrap() == data);
    });
}
