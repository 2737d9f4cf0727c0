//! Reads of the replica table that may be large, and what the metadata says about their names.

use super::Replicas;
use super::records::Records;
use super::table::{Holders, held};
use crate::nameserver::NameServer;
use crate::nameserver::data::references::Holds;
use crate::storage::objects::ObjectStore;
use crate::storeserver::names::{Name, object_of};
use dfs_core::Result;
use dfs_core::collect::Usage;
use dfs_core::extent::ObjectName;
use dfs_core::stores::newest;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Some names with their replicas.
pub(super) type Page = Vec<(String, Holders)>;

/// What the metadata says about a name in the stores.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    /// It should have its full number of replicas.
    pub(super) is_needed: bool,
    /// A file refers to its newest version.
    pub(super) is_referenced: bool,
}

/// Compares the reported replicas with the metadata.
pub(super) struct Inventory {
    pub(super) server: Arc<NameServer>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) records: Arc<Records>,
}

impl Inventory {
    /// Runs blocking disk work off the async workers.
    pub(super) async fn spawn_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Inventory) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let me = self.clone();
        self.server.blocking(move |_| work(&me)).await
    }

    /// See [`Table::page`](super::table::Table::page).
    pub(super) async fn page(self: &Arc<Self>, after: &str) -> Result<Page> {
        let after = after.to_owned();
        self.spawn_blocking(move |me| me.replicas.table.page(&after)).await
    }

    /// What the metadata says about each name of a page.
    pub(super) async fn demands(&self, page: &Page) -> Result<Vec<Demand>> {
        let object = |(name, holders): &(String, Holders)| match Name::parse(name).ok()? {
            Name::Object(object) => Some(object),
            Name::File(path) => Some(object_of(&path, newest(&held(holders))?.born, 0)),
        };
        let objects: Vec<_> = page.iter().map(object).collect();
        let names = objects.iter().flatten().copied().collect();
        let mut holds = self.server.references.holds(names).await?.into_iter();
        let demand = |object, holds: Holds| {
            // An external database can roll back to a state that refers to queued garbage.
            let may_return =
                holds.count.is_some() && self.server.references.has_external_metadata();
            let is_used = holds.is_referenced() || holds.usage == Usage::Held || may_return;
            let is_needed = self.records.is_old(object).map_or(is_used, |is_old| !is_old);
            Demand { is_needed, is_referenced: holds.is_referenced() }
        };
        let next =
            |object: Option<_>| object.and_then(|object| Some(demand(object, holds.next()?)));
        Ok(objects.into_iter().map(next).map(Option::unwrap_or_default).collect())
    }

    /// The live replicas of each object, by store.
    pub(super) async fn replicas_of(
        self: &Arc<Self>,
        names: Vec<ObjectName>,
    ) -> Result<Vec<Holders>> {
        self.spawn_blocking(move |me| {
            let live = |name| {
                let mut holders = me.replicas.table.holders(&ObjectStore::text(name))?;
                holders.retain(|_, copy| !copy.tombstone);
                Ok(holders)
            };
            names.into_iter().map(live).collect()
        })
        .await
    }

    /// These objects, by the stores that have a replica.
    pub(super) async fn by_store(
        self: &Arc<Self>,
        names: &[ObjectName],
    ) -> Result<BTreeMap<String, Vec<ObjectName>>> {
        let mut by_store = BTreeMap::<_, Vec<_>>::new();
        for (name, holders) in names.iter().zip(self.replicas_of(names.to_vec()).await?) {
            holders.into_keys().for_each(|store| by_store.entry(store).or_default().push(*name));
        }
        Ok(by_store)
    }
}
