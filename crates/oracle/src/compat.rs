//! Deprecated names of earlier releases.

use crate::ZooKeeper;
use dfs_core::Result;

impl ZooKeeper {
    dfs_core::renamed! {
        async fn kept(self: &Self, name: &str) -> Result<Option<String>> = get_value;
        async fn keep(self: &Self, name: &str, data: &str) -> Result<()> = set_value;
    }
}
