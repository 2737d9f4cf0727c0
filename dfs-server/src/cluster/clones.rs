//! Keeps a copy of a store's directory from joining while the original runs.
//!
//! The replicas of the two would count as surplus, and some would be dropped from the original. An
//! operator who then discards the copy would lose them.

use super::store_client::StoreClient;
use dfs_core::{Code, FsError, Result};
use dfs_proto::v1::StoreInfo;
use std::collections::BTreeMap;

/// The process that last began to register under each address. The lock is held while a store's ID
/// is compared with those of the others.
#[derive(Default)]
pub(super) struct Claims(tokio::sync::Mutex<BTreeMap<String, Claim>>);

struct Claim {
    store_id: u64,
    instance: u64,
}

impl Claims {
    /// Gives a store ID to a store, which may have moved from another address. Fails with `Exists`
    /// if a store at another address runs with this ID, and with `Busy` while that is unknown.
    pub(super) async fn claim(
        &self,
        client: &StoreClient,
        store: &StoreInfo,
        store_id: u64,
    ) -> Result<()> {
        let mut claims = self.0.lock().await;
        let same = claims.iter().find(|(address, claim)| {
            store_id != 0 && claim.store_id == store_id && **address != store.address
        });
        if let Some((other, instance)) = same.map(|(other, claim)| (other.clone(), claim.instance))
        {
            match client.runs_at(&other, instance).await {
                Some(true) => {
                    let text = format!(
                        "the file stores {} and {other} use copies of one data directory",
                        store.address
                    );
                    tracing::warn!(reason = text, "refusing a file store");
                    return Err(FsError::new(Code::Exists, text));
                }
                None if client.replicas.registry().is_registered(&other) => {
                    fail!(Busy, "waiting until the file store {other} replies or times out");
                }
                _ => {}
            }
            claims.remove(&other);
            client.replicas.registry().leave(&other);
            client.replicas.table.forget(&other);
        }
        claims.insert(store.address.clone(), Claim { store_id, instance: store.instance });
        Ok(())
    }
}
