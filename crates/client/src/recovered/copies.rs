//! Records which entries get a copy on the server. `NAME.copy` is empty while that copy is due, and
//! then has its path. A file of its own cannot revive an entry that the user drops meanwhile.

use super::{Entry, RecoveryArea};
use crate::cache::{remove_file, replace};
use dfs_core::Result;
use dfs_core::limits::NAME_MAX;
use dfs_core::range::Range;
use std::path::PathBuf;

impl RecoveryArea {
    /// Makes the copy of an entry due.
    pub(crate) fn request_copy(&self, name: &str) -> Result<()> {
        replace(&self.copy_record(name), b"").inspect(|()| self.copy_requested.notify_one())
    }

    /// Returns when a copy has been requested since the last call.
    pub(crate) async fn until_copy_is_requested(&self) {
        self.copy_requested.notified().await;
    }

    /// The entries whose copy is due.
    pub(crate) fn due_copies(&self) -> Result<Vec<Entry>> {
        let names = self.names("copy")?.into_iter().filter(|name| self.copy_of(name).is_none());
        Ok(names.filter_map(|name| self.get(&name).ok()).collect())
    }

    /// Records the path of an entry's copy, or that it gets none.
    pub(crate) fn settle_copy(&self, name: &str, path: Option<&[u8]>) -> Result<()> {
        let record = self.copy_record(name);
        path.map_or_else(|| remove_file(&record), |path| replace(&record, path))
    }

    /// The path at which an entry was copied to the server, relative to the root of the mount.
    pub fn copy_of(&self, name: &str) -> Option<Vec<u8>> {
        std::fs::read(self.copy_record(name)).ok().filter(|path| !path.is_empty())
    }

    pub(super) fn copy_record(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.copy"))
    }
}

impl Entry {
    fn is_complete(&self) -> bool {
        self.local.iter().map(|range| range.len()).sum::<u64>() >= self.size
    }

    /// The entry without the cached bytes of its base version.
    pub(crate) fn without_base(&self) -> Entry {
        Entry { local: self.dirty.clone(), ..self.clone() }
    }

    /// The ranges that its copy has. The server no longer has the rest of an incomplete entry.
    pub(crate) fn copied_ranges(&self) -> &[Range] {
        if self.is_complete() { &self.local } else { &self.dirty }
    }

    /// The name of its copy beside the file `original`. It is hidden and has another suffix, so
    /// that programs do not take it for live data.
    pub(crate) fn copy_name(&self, original: &[u8]) -> Vec<u8> {
        let (time, kind) = (self.meta.time, if self.is_complete() { "" } else { "-partial" });
        let suffix = format!(".{}-{:09}.dfs-conflict{kind}", time.seconds, time.nanos);
        let room = NAME_MAX - 1 - suffix.len();
        let len = match str::from_utf8(original) {
            Ok(text) => text.floor_char_boundary(room),
            Err(_) => original.len().min(room),
        };
        [b".", &original[..len], suffix.as_bytes()].concat()
    }
}

#[test]
fn name_of_a_copy_is_hidden_fits_and_tells_whether_data_is_missing() {
    let time = dfs_core::time::Timestamp { seconds: 17, nanos: 5 };
    let meta = super::Meta { path: Vec::new(), uid: 0, reason: String::new(), time };
    let (name, ino, dirty) = (String::new(), dfs_core::Ino(2), vec![Range::new(6, 9)]);
    let whole =
        Entry { name, meta, ino, base_ver: 1, size: 9, dirty, local: vec![Range::new(0, 9)] };
    assert_eq!(whole.copy_name(b"a.conf"), b".a.conf.17-000000005.dfs-conflict");
    let part = Entry { local: vec![Range::new(4, 9)], ..whole.clone() };
    assert_eq!([whole.copied_ranges(), part.copied_ranges()], [&whole.local, &whole.dirty]);
    assert!(whole.without_base().copy_name(b"a").ends_with(b"-partial"));
    let long = String::from_utf8(part.copy_name("ä".repeat(127).as_bytes())).unwrap();
    assert!(long.len() <= NAME_MAX && long.ends_with("ä.17-000000005.dfs-conflict-partial"));
    assert_eq!(whole.copy_name(&[0xff; NAME_MAX]).len(), NAME_MAX);
}
