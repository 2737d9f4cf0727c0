//! A reader of a file that another client extends reads at least as far as it was told.

use dfs_tests::realtime::keep_in_memory;
use dfs_tests::{sys, wait, world};
use nix::libc;
use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(240);
const RECORD: [u8; 100] = [b'x'; 100];
const RECORDS: u64 = 1000;

#[test]
fn regression_read_of_a_growing_file_does_not_end_early() {
    world::run(LIMIT, |w| {
        keep_in_memory(w);
        let (_server, a, b) = w.two_mounts();
        fs::write(a.at("log"), "").unwrap();
        let closed = Arc::new(AtomicU64::new(0));
        let (path, progress) = (a.at("log"), closed.clone());
        let writer = wait::start("append", move || {
            for _ in 0..RECORDS {
                let file = sys::open(&path, libc::O_WRONLY | libc::O_APPEND);
                file.unwrap().write_all(&RECORD).unwrap();
                progress.fetch_add(RECORD.len() as u64, Ordering::SeqCst);
            }
        });
        let mut saved = 0;
        while saved < RECORDS * RECORD.len() as u64 {
            saved = closed.load(Ordering::SeqCst);
            let mut file = File::open(b.at("log")).unwrap();
            let size = file.metadata().unwrap().len();
            let read = io::copy(&mut file, &mut io::sink()).unwrap();
            assert!(read >= size.max(saved), "{read} of {size} bytes; {saved} were saved");
        }
        writer.within(LIMIT);
        assert!(!b.log().contains("cannot give the kernel"), "{}", b.log());
    });
}
