//! Deprecated names of earlier releases.

use crate::ZooKeeper;
use dfs_core::Result;

impl ZooKeeper {
    #[deprecated = "use `get_value`"]
    #[doc(hidden)]
    pub async fn kept(&self, name: &str) -> Result<Option<String>> {
        self.get_value(name).await
    }

    #[deprecated = "use `set_value`"]
    #[doc(hidden)]
    pub async fn keep(&self, name: &str, data: &str) -> Result<()> {
        self.set_value(name, data).await
    }
}
