//! Tests of sequential readers that share a small cache.

use super::rig::{Rig, run};
use crate::config::RetryPolicy;

const MIB: u64 = 1024 * 1024;

#[test]
fn regression_readers_do_not_evict_each_others_read_ahead() {
    const READERS: u64 = 8;
    const SIZE: u64 = 6 * MIB;
    const STEP: u64 = MIB / 4;
    run(async {
        let rig = Rig::with(|config| {
            (config.cache_bytes, config.passthrough) = (12 * MIB, false);
            config.patience = RetryPolicy::Hard;
        });
        let (rig, mut handles) = (rig.await, Vec::new());
        for n in 0..READERS {
            rig.fake.lock().put(10 + n, &vec![n as u8; SIZE as usize]);
            handles.push(rig.open(10 + n, "r").await);
        }
        for step in 0..SIZE / STEP {
            for (n, fh) in handles.iter().enumerate() {
                let bytes = rig.content.read(*fh, step * STEP, STEP as u32).await.unwrap();
                assert!(bytes == vec![n as u8; STEP as usize]);
            }
        }
        let (fetched, read) = (rig.fake.lock().fetched_bytes, READERS * SIZE);
        assert!((read..=read + read / 10).contains(&fetched), "fetched {fetched} for {read} bytes");
    });
}
