//! Deprecated names of earlier releases.

use crate::{Attr, File, Result, Session};
use std::path::Path;

impl File {
    dfs_core::renamed! {
        fn stat_afresh(self: &Self) -> Result<Attr> = stat_uncached;
    }
}

impl Session {
    #[deprecated = "use `stat_uncached`"]
    #[doc(hidden)]
    pub fn stat_afresh(&self, path: impl AsRef<Path>) -> Result<Attr> {
        self.stat_uncached(path)
    }
}
