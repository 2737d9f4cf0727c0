//! Readers that open a file under `reads=snapshot` while the server grants no promise.

use super::*;

const SIZE: u64 = 2_000_000;

/// Opens a large file. The server's next `unpromised` replies have no promise.
async fn open_without_promise(unpromised: u32) -> (Rig, u64) {
    let rig = Rig::with(|config| config.reads = Reads::Snapshot).await;
    rig.fake.lock().put(3, &vec![1; SIZE as usize]);
    rig.fake.lock().unpromised = unpromised;
    let fh = rig.open(3, "r").await;
    (rig, fh)
}

#[test]
fn regression_snapshot_reader_waits_for_the_promise_that_lets_it_pin() {
    run(async {
        let (rig, _fh) = open_without_promise(4).await;
        assert!(rig.client.metadata.attr(Ino(3)).is_some());
        assert!(rig.fake.lock().fetched_bytes < SIZE);
    });
}

#[test]
fn regression_snapshot_reader_without_a_promise_keeps_its_version() {
    run(async {
        let (rig, fh) = open_without_promise(u32::MAX).await;
        rig.fake.lock().objects.clear();
        rig.fake.lock().put(3, &[2; 10]);
        assert_eq!(rig.content.read(fh, SIZE - 1, 100).await.unwrap(), [1]);
    });
}
