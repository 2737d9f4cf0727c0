//! Sets disk space aside for objects that are about to be written, so that concurrent writes do not
//! count on the same free bytes.

use super::ObjectStore;
use dfs_core::extent::ObjectName;
use std::time::Duration;
use tokio::time::timeout;

/// Admitted objects count as stalled if none begins or ends for this long.
const STALL: Duration = Duration::from_secs(2);

/// Space for one object. Until it is dropped, that object is not refused because of the reserve,
/// which absorbs what else has grown meanwhile. The default holds no space.
#[derive(Default)]
#[must_use]
pub struct Admission(Option<(ObjectStore, (ObjectName, u64))>);

impl Admission {
    /// Admits an object of `len` bytes if it fits, and waits if only the admitted objects are in the
    /// way. Their written part counts twice, which must not make history give way. Two chains of
    /// file stores can wait for each other, so one object at a time passes stalled ones.
    pub async fn acquire(store: &ObjectStore, name: ObjectName, len: u64) -> Option<Admission> {
        Admission::acquire_where(store, name, len, |len| store.shortfall(len) == 0).await
    }

    /// Like [`acquire`](Self::acquire), for any storage that tells whether so many bytes `fit`.
    pub(super) async fn acquire_where(
        store: &ObjectStore,
        name: ObjectName,
        len: u64,
        fit: impl Fn(u64) -> bool,
    ) -> Option<Admission> {
        let mut stalled = None;
        loop {
            let ended = store.inner.admission_ended.notified();
            match Admission::admit(store, name, len, stalled.as_deref(), &fit) {
                Ok(admission) => return Some(admission),
                Err(_) if !fit(len) => return None,
                Err(others) => stalled = timeout(STALL, ended).await.is_err().then_some(others),
            }
        }
    }

    /// Ignores the admitted objects if they are exactly the `stalled` ones. A refusal returns them.
    fn admit(
        store: &ObjectStore,
        name: ObjectName,
        len: u64,
        stalled: Option<&[(ObjectName, u64)]>,
        fit: impl Fn(u64) -> bool,
    ) -> Result<Admission, Vec<(ObjectName, u64)>> {
        // Locked first: an object that ends in between would be in neither figure.
        let mut admitted = store.inner.admitted.lock();
        let others = match stalled == Some(&admitted) {
            true => 0,
            false => admitted.iter().map(|(_, len)| len).sum(),
        };
        if !fit(len.saturating_add(others)) {
            return Err(admitted.clone());
        }
        admitted.push((name, len));
        Ok(Admission(Some((store.clone(), (name, len)))))
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let Some((store, own)) = &self.0 else { return };
        let mut admitted = store.inner.admitted.lock();
        if let Some(index) = admitted.iter().position(|entry| entry == own) {
            admitted.swap_remove(index);
        }
        store.inner.admission_ended.notify_waiters();
    }
}
