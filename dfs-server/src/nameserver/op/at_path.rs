//! Restricts the commit of an upload to the file that still has the upload's path.

use super::{Commit, Context, Flush, Op, Outcome, Txn, Verdict};
use crate::nameserver::resolve::{self, Place};
use crate::storage::metadata::Read;
use dfs_core::access::WRITE;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::{Code, FsError, Result};

/// A commit that fails with `StaleVersion` if its file has lost its name, and with `AccessDenied`
/// if the caller may no longer write it. A change of either needs the commit's intent on the file.
pub(crate) struct AtPath {
    pub(crate) commit: Commit,
    pub(crate) place: Place,
}

/// The error of an upload whose target has changed.
pub(crate) fn target_changed() -> FsError {
    let text = "the file was renamed, replaced or removed during the upload; nothing was changed";
    FsError::new(Code::StaleVersion, text)
}

impl Op for AtPath {
    fn verb(&self) -> &'static str {
        self.commit.verb()
    }

    fn flush(&self) -> Flush {
        self.commit.flush()
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        self.commit.intents(cx, view)
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let found = self.place.find(cx, view)?.filter(|found| found.ino == self.commit.ino);
        resolve::demand(cx, view, &found.ok_or_else(target_changed)?, WRITE)?;
        self.commit.check(cx, view)
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        self.commit.effect(cx, txn)
    }
}
