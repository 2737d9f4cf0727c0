//! Gives a change the time at which its client applied it locally
//! (`docs/internals/design/delegated-directories.md`).

use super::{Context, Op, Outcome, Txn, Verdict};
use crate::storage::metadata::Read;
use dfs_core::Result;
use dfs_core::callback::{Hold, IntentKey};
use dfs_core::time::Timestamp;

/// A change of extended attributes with the time that programs were shown.
#[derive(Clone, Debug)]
pub struct Backdated<O> {
    /// The change.
    pub op: O,
    /// Its time, if the client has applied it; clamped near the server's clock.
    pub at: Option<Timestamp>,
}

impl<O: Op> Op for Backdated<O> {
    fn verb(&self) -> &'static str {
        self.op.verb()
    }

    fn grows(&self) -> bool {
        self.op.grows()
    }

    fn acknowledged_at(&self) -> Option<Timestamp> {
        self.at
    }

    fn intents(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        self.op.intents(cx, view)
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        self.op.check(cx, view)
    }

    fn effect(&self, cx: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        txn.set_time(self.at);
        self.op.effect(cx, txn)
    }
}
