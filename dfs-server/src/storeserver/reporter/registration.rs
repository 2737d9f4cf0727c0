//! Registers a store with the leader, and sends its list of replicas.
//!
//! A leader of this release takes the list in parts, and admits a store of its file system after
//! the first. The others follow in the background, and continue after a failed request.

use super::{PendingReport, Reporter};
use crate::storeserver::FileStore;
use crate::storeserver::binding::leader_identity;
use dfs_core::{Code, FsError, Result};
use dfs_proto::convert::identity_to;
use dfs_proto::v1;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

/// The longest time without progress before the store is admitted. The leader may have to count
/// its references first, or to review the store's quarantine.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for a part after the admission. The leader waits three times as long for the next.
const PART_TIMEOUT: Duration = Duration::from_secs(10);

/// A registration that a leader has admitted.
#[derive(Clone)]
pub(super) struct Admission {
    /// The store's `minver` when it registered.
    minver: u64,
    /// Where the list continues; `None` once it is complete.
    rest: Option<Cursor>,
}

/// A position in a listing.
#[derive(Clone, Default)]
struct Cursor {
    /// The leader's number for the listing; 0 before the first part.
    listing: u64,
    /// The last name that the leader has confirmed.
    after: String,
    /// The store's `minver` at the admission. A higher one makes the earlier parts outdated.
    minver: u64,
}

impl Reporter {
    /// Sets the replicas per part, so that a simulated store with few of them has a long listing.
    #[doc(hidden)]
    pub fn set_part_len(&self, len: std::num::NonZeroUsize) {
        self.0.part_len.store(len.get(), Ordering::Relaxed);
    }

    /// Registers, unless the leader still has this store's last registration. Returns this store's
    /// `minver` at the registration.
    pub(super) async fn register(&self, store: &Arc<FileStore>) -> Result<u64> {
        self.0.pending.lock().is_registered = false;
        let refused = || FsError::new(Code::Exists, "it was refused as a copy of another store");
        let store_id = store.store_id.get().ok_or_else(refused)?;
        let v1::HeartBeatRep { minver, registered, accepts_parts, .. } =
            self.send_heartbeat(store).await?;
        {
            let mut pending = self.0.pending.lock();
            if let Some(kept) = pending.admission.as_ref().filter(|_| registered && accepts_parts) {
                return Ok(kept.minver);
            }
            *pending = PendingReport { leader: pending.leader.take(), ..PendingReport::default() };
        }
        let info = store.local.heartbeat_info().await;
        if info.condition() == v1::StoreCondition::Failed {
            return Err(FsError::new(Code::Io, info.fault));
        }
        let identity = store.binding.identity().map(identity_to);
        if identity.is_some() {
            // First, so that the name server does not count on replicas that leave service.
            store.local.spawn_blocking(move |local| local.raise(minver)).await?;
        }
        let own = store.local.spawn_blocking(|local| local.copies.minver()).await?;
        let info = Some(store.local.heartbeat_info().await);
        let highest = store.local.spawn_blocking(|local| local.copies.highest()).await?;
        let first =
            v1::RegisterReq { store: info, highest, identity, store_id, copies: Vec::new() };
        let (rep, rest) = match accepts_parts {
            true => Box::pin(self.send_until_admitted(store, first)).await?,
            false => (Box::pin(self.send_stream(store, first)).await?, None),
        };
        Box::pin(self.apply_admission(store, rep)).await?;
        let minver = store.local.spawn_blocking(|local| local.copies.minver()).await?;
        let rest = rest.map(|rest| Cursor { minver, ..rest });
        self.0.pending.lock().admission = Some(Admission { minver: own, rest });
        Ok(own)
    }

    async fn apply_admission(&self, store: &FileStore, rep: v1::RegisterRep) -> Result<()> {
        let v1::RegisterRep { minver, cluster, trust, identity, .. } = rep;
        let leader = leader_identity(identity, cluster.as_ref());
        store.binding.admit_leader(leader).await?;
        self.0.guard.update(trust);
        let recorded = store.binding.record_leader(leader).await;
        let recorded = recorded.and(store.gossip.record_leader_reply(cluster).await);
        // A store that cannot write still serves its replicas.
        if store.local.condition().0 == v1::StoreCondition::ReadOnly {
            return Ok(());
        }
        recorded?;
        if store.local.spawn_blocking(move |local| local.raise(minver)).await? {
            fail!(Stale, "replicas were quarantined while registering");
        }
        Ok(())
    }

    /// Sends heartbeats, reports and the rest of the list until one fails, and returns the error.
    /// The registration outlasts a temporary one.
    pub(super) async fn stay_registered(&self, store: &Arc<FileStore>, minver: u64) -> FsError {
        let error = tokio::select! {
            biased;
            error = Box::pin(self.run_heartbeats(store, minver)) => error,
            Err(error) = Box::pin(self.send_rest(store)) => error,
        };
        self.0.pending.lock().admission.take_if(|_| !error.code.is_repeated());
        error
    }

    /// Returns the reply that admits the store, and where its list continues.
    async fn send_until_admitted(
        &self,
        store: &FileStore,
        mut first: v1::RegisterReq,
    ) -> Result<(v1::RegisterRep, Option<Cursor>)> {
        let mut cursor = Cursor::default();
        loop {
            let header = std::mem::take(&mut first);
            match self.send_part(store, header, cursor, ADMISSION_TIMEOUT).await? {
                (rep, Some(rest)) if !rep.admitted => cursor = rest,
                admitted => return Ok(admitted),
            }
        }
    }

    async fn send_rest(&self, store: &FileStore) -> Result<()> {
        let mut rest = self.0.pending.lock().admission.as_ref().and_then(|it| it.rest.clone());
        while let Some(cursor) = rest {
            let minver = store.local.spawn_blocking(|local| local.copies.minver()).await?;
            require!(minver == cursor.minver, Stale, "minver was raised during the listing");
            rest = self.send_part(store, Default::default(), cursor, PART_TIMEOUT).await?.1;
            if let Some(admission) = &mut self.0.pending.lock().admission {
                admission.rest.clone_from(&rest);
            }
        }
        Ok(())
    }

    /// Sends the replicas that follow `cursor`. Returns the reply, and the next position unless
    /// this part was the last.
    async fn send_part(
        &self,
        store: &FileStore,
        header: v1::RegisterReq,
        Cursor { listing, after, minver }: Cursor,
        limit: Duration,
    ) -> Result<(v1::RegisterRep, Option<Cursor>)> {
        let len = self.0.part_len.load(Ordering::Relaxed);
        let read = store.local.spawn_blocking(move |it| it.copies.first(len, &after));
        let copies = read.await.inspect_err(log_unreadable)?;
        let next = copies.get(len - 1).map(|last| last.name.clone());
        let request = v1::RegisterPartReq {
            part: Some(v1::RegisterReq { copies, ..header }),
            store: store.address.clone(),
            listing,
            is_last: next.is_none(),
        };
        let rep = self.call_leader(limit, request, |mut names, request| async move {
            names.register_part(request).await
        });
        let rep = Box::pin(rep).await?;
        let rest = next.map(|after| Cursor { listing: rep.listing, after, minver });
        Ok((rep, rest))
    }

    /// Sends the whole list in one call, to a leader that does not accept parts.
    async fn send_stream(
        &self,
        store: &Arc<FileStore>,
        first: v1::RegisterReq,
    ) -> Result<v1::RegisterRep> {
        let progress = Arc::new(Notify::new());
        let call = self.call_leader(Duration::MAX, first, |mut names, first| {
            let all = registration_stream(store, first, progress.clone());
            async move { names.register_files_and_tombstones(all).await }
        });
        let stalled = async {
            while timeout(ADMISSION_TIMEOUT, progress.notified()).await.is_ok() {}
            self.0.pending.lock().leader = None;
        };
        tokio::select! {
            biased;
            rep = call => rep,
            () = stalled => fail!(Unavailable, "the registration has stopped making progress"),
        }
    }
}

fn log_unreadable(error: &FsError) {
    tracing::error!(%error, "cannot list replicas");
}

/// The registration stream: the store's identity, then all replicas. After a read error the stream
/// never ends, because unlisted replicas would count as lost.
fn registration_stream(
    store: &Arc<FileStore>,
    first: v1::RegisterReq,
    progress: Arc<Notify>,
) -> ReceiverStream<v1::RegisterReq> {
    let (tx, rx) = mpsc::channel(1);
    let mut pages = store.pages();
    dfs_threads::spawn(async move {
        let mut first = Some(first);
        while let Some(page) = pages.recv().await {
            let Ok(copies) = page.inspect_err(log_unreadable) else { return tx.closed().await };
            let request = v1::RegisterReq { copies, ..first.take().unwrap_or_default() };
            if tx.send(request).await.is_err() {
                return;
            }
            progress.notify_one();
        }
    });
    ReceiverStream::new(rx)
}
