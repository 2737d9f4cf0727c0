//! Sets disk space aside for objects that are about to be written, so that concurrent writes do not
//! count on the same free bytes.

use super::ObjectStore;
use dfs_core::extent::ObjectName;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest wait for admitted objects to be written, and its interval.
const WRITES_WAIT: Duration = Duration::from_secs(2);
const WRITES_POLL: Duration = Duration::from_millis(20);

/// Space for one object. Until it is dropped, that object is not refused because of the reserve,
/// which absorbs what else has grown meanwhile. The default holds no space.
#[derive(Default)]
#[must_use]
pub struct Admission(Option<(ObjectStore, (ObjectName, u64))>);

impl Admission {
    /// Admits an object of `len` bytes if it fits beside the admitted ones. Those count in full
    /// even if they are partly written.
    pub fn request(store: &ObjectStore, name: ObjectName, len: u64) -> Option<Admission> {
        // Locked first: an object that ends in between would be in neither figure.
        let mut admitted = store.inner.admitted.lock();
        // Freeing space does not help a disk that fails. The write reports the error.
        let Ok(room) = store.room() else { return Some(Admission::default()) };
        if room.saturating_sub(admitted.iter().map(|(_, len)| len).sum()) < len {
            return None;
        }
        admitted.push((name, len));
        Some(Admission(Some((store.clone(), (name, len)))))
    }

    /// Like [`request`](Self::request), but waits briefly if only the admitted objects are in the
    /// way. Their written part counts twice, which must not make history give way.
    pub async fn acquire(store: &ObjectStore, name: ObjectName, len: u64) -> Option<Admission> {
        let began = Instant::now();
        loop {
            let admission = Admission::request(store, name, len);
            if admission.is_some() || store.room().ok()? < len || began.elapsed() >= WRITES_WAIT {
                return admission;
            }
            sleep(WRITES_POLL).await;
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let Some((store, own)) = &self.0 else { return };
        let mut admitted = store.inner.admitted.lock();
        if let Some(index) = admitted.iter().position(|entry| entry == own) {
            admitted.swap_remove(index);
        }
    }
}
