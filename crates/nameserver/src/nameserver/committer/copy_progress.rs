//! Connects the calls that wait for the copy of the metadata with the task that writes it.
//! Positions are those of the [`ChangeLog`](super::change_log::ChangeLog).

use dfs_core::{FsError, Result};
use std::sync::OnceLock;
use tokio::sync::watch;

/// What the operator has chosen.
#[derive(Clone, Copy, Debug, Default)]
pub struct CopyPolicy {
    /// Whether `fsync` waits for the copy.
    pub is_synchronous: bool,
    /// `--allow-asynchronous-standby`.
    pub allows_asynchronous_standby: bool,
}

/// The position of the copy, and the one that calls wait for.
#[derive(Debug, Default)]
pub struct CopyProgress {
    policy: OnceLock<CopyPolicy>,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    requested: u64,
    copied: u64,
    /// The number of failed attempts, and the error of the last one.
    failures: u64,
    error: Option<FsError>,
}

impl CopyProgress {
    /// Must be called before clients are served.
    pub fn set_policy(&self, policy: CopyPolicy) {
        self.policy.get_or_init(|| policy);
    }

    pub fn policy(&self) -> CopyPolicy {
        self.policy.get().copied().unwrap_or_default()
    }

    /// Whether the copy has reached `position`.
    pub fn has(&self, position: u64) -> bool {
        self.state.borrow().copied >= position
    }

    /// Waits until the copy has reached `position`. Fails with the error of the next attempt that
    /// fails; the writer keeps trying.
    pub async fn wait_for(&self, position: u64) -> Result<()> {
        let mut failures = 0;
        self.state.send_if_modified(|state| {
            failures = state.failures;
            let is_further = position > state.requested;
            state.requested = state.requested.max(position);
            is_further
        });
        self.until(|state| state.copied >= position || state.failures > failures).await;
        let state = self.state.borrow();
        state.error.clone().filter(|_| state.copied < position).map_or(Ok(()), Err)
    }

    /// Whether a call has asked for more than the copy has.
    pub fn is_awaited(&self) -> bool {
        let state = self.state.borrow();
        state.requested > state.copied
    }

    /// Waits until a call has asked for more than the copy has, and more than `sent`.
    pub async fn requested_beyond(&self, sent: u64) {
        self.until(|state| state.requested > state.copied.max(sent)).await;
    }

    /// Waits until the copy has reached `position`, without asking for that.
    pub async fn reached(&self, position: u64) {
        self.until(|state| state.copied >= position).await;
    }

    /// Ends the waits for all positions up to this one.
    pub fn confirm(&self, position: u64) {
        self.state.send_modify(|state| state.copied = state.copied.max(position));
    }

    /// Reports a failed attempt to the calls that wait.
    pub fn fail(&self, error: FsError) {
        self.state.send_modify(|it| (it.failures, it.error) = (it.failures + 1, Some(error)));
    }

    async fn until(&self, is_met: impl Fn(&State) -> bool) {
        // Cannot fail: `self` owns the sender.
        let _ = self.state.subscribe().wait_for(is_met).await;
    }
}

#[test]
fn waiting_calls_share_an_attempt_and_see_only_later_failures() {
    use futures_util::FutureExt;
    let (copy, error) = (CopyProgress::default(), FsError::from(dfs_core::Code::Unavailable));
    copy.fail(error.clone());
    let [mut first, mut second, mut third] = [1, 2, 3].map(|at| Box::pin(copy.wait_for(at)));
    for wait in [&mut first, &mut second, &mut third] {
        assert_eq!(wait.now_or_never(), None);
    }
    assert!(copy.requested_beyond(2).now_or_never().is_some());
    assert!(copy.requested_beyond(3).now_or_never().is_none());
    copy.confirm(2);
    copy.fail(error.clone());
    let results = [first, second, third].map(FutureExt::now_or_never);
    assert_eq!(results, [Some(Ok(())), Some(Ok(())), Some(Err(error))]);
    assert!(copy.is_awaited());
}
