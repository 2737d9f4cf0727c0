//! Leaderless repair: while there is no leader, the stores replace the replicas of a failed store
//! themselves. They reach the same result as a leader, because both use `dfs_core::stores`.

use super::gossip::ClusterView;
use super::local::LocalReplicas;
use super::names::Name;
use super::{Peers, execute};
use dfs_core::Result;
use dfs_core::stores::{Holders, Order, Store, can_await_return, repair};
use dfs_proto::convert::held_from;
use dfs_proto::v1::{Copy, ListCopiesReq};
use dfs_proto::{call::Reply, status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The interval between checks for a missing leader.
const INTERVAL: Duration = Duration::from_secs(5);

/// Creates the missing replicas for which this store is the source.
pub(super) struct LeaderlessRepair<'a> {
    pub(super) local: &'a Arc<LocalReplicas>,
    pub(super) view: &'a ClusterView,
    pub(super) peers: &'a Peers,
}

impl LeaderlessRepair<'_> {
    /// Runs leaderless repair until the process ends.
    pub(super) async fn run(&self) {
        // The live stores at the last complete pass, and whether it waited for a maintenance.
        let mut done = None;
        loop {
            sleep(INTERVAL).await;
            let Some((stores, replicas, width)) = self.view.leaderless_view() else {
                done = None;
                continue;
            };
            let is_deferred = self.view.defers_repair();
            let state = Some((stores.clone(), is_deferred));
            if state == done {
                continue;
            }
            match self.rereplicate(&stores, replicas, width, is_deferred).await {
                Ok(made) => {
                    tracing::info!(made, "created replicas without a leader");
                    done = state;
                }
                Err(error) => tracing::info!(%error, "cannot create replicas without a leader"),
            }
        }
    }

    /// Re-replicates the local replicas that have too few copies. Returns the number created.
    async fn rereplicate(
        &self,
        stores: &[Store],
        replicas: usize,
        width: u32,
        is_deferred: bool,
    ) -> Result<usize> {
        let (mut pages, mut made) = (self.local.pages(), 0);
        while let Some(page) = pages.recv().await {
            let mut by_name = BTreeMap::<String, Holders>::new();
            let page: Vec<Copy> = page?.into_iter().filter(|copy| !copy.tombstone).collect();
            let names: Vec<String> = page.iter().map(|copy| copy.name.clone()).collect();
            let mut add = |store: &str, copy: Copy| {
                let holders = by_name.entry(copy.name.clone()).or_default();
                holders.insert(store.to_owned(), held_from(&copy));
            };
            page.into_iter().for_each(|copy| add(&self.view.address, copy));
            for store in stores.iter().filter(|store| store.address != self.view.address) {
                let copies = self.replicas_at(&store.address, &names).await?;
                copies.into_iter().for_each(|copy| add(&store.address, copy));
            }
            for (name, holders) in by_name {
                let key = Name::parse(&name)?.key(width);
                let waits = is_deferred && can_await_return(stores, &holders, replicas);
                for order in repair(stores, key, &holders, replicas, !waits).orders {
                    // Only the store chosen as the source acts.
                    if matches!(&order, Order::Copy { from, .. } if *from == self.view.address) {
                        if self.view.leaderless_view().is_none() {
                            return Ok(made);
                        }
                        execute(self.peers, name.clone(), order).await?;
                        made += 1;
                    }
                }
            }
        }
        Ok(made)
    }

    /// Another store's replicas and tombstones of these names.
    async fn replicas_at(&self, store: &str, names: &[String]) -> Result<Vec<Copy>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut client = self.peers.store(store)?;
        let request = ListCopiesReq { names: names.to_vec() };
        let listed = client.list_files_and_tombstones(request).await;
        let mut listed = listed.map_err(|refused| status::to_error(&refused))?.into_inner();
        let mut found = Vec::new();
        while let Some(page) = listed.message().await.map_err(|s| status::to_error(&s))? {
            found.extend(page.into_result()?.copies);
        }
        Ok(found)
    }
}
