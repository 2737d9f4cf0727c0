//! The precautions of a daemon that has taken over the mount and the session of a killed one.
//!
//! Until it has repeated the predecessor's changes, it keeps their delegations and saves no file.
//! Requests wait until the takeover is complete.
//! It also does not know what the kernel has cached, so it passes on every invalidation.

use crate::metadata::Stale;
use crate::wait;
use dfs_core::name::Name;
use dfs_core::{BootTime, Ino};
use dfs_proto::v1;
use dfs_proto::v1::inval_item::What;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The default is that of a mount's first daemon.
#[derive(Debug, Default)]
pub(crate) struct Succession(OnceLock<State>);

#[derive(Debug)]
struct State {
    /// When the last name expires that the kernel has from the predecessor.
    names_until: BootTime,
    /// What to keep at the server, until that has been sent.
    kept: Mutex<Option<v1::Takeover>>,
    /// The acknowledgements that wait for the replay; `None` after it.
    held_acks: Mutex<Option<Vec<v1::Ack>>>,
    /// Whether the predecessor has left anything to save.
    has_work: bool,
    is_complete: AtomicBool,
    /// Announces the end of the replay and that of the takeover.
    changed: Notify,
}

impl Succession {
    /// Makes this client a successor. Call it before the session runs.
    pub(crate) fn begin(&self, names_until: BootTime, kept: v1::Takeover, has_work: bool) {
        let (kept, held_acks) = (Mutex::new(Some(kept)), Mutex::new(Some(Vec::new())));
        let (is_complete, changed) = Default::default();
        self.0.get_or_init(|| State {
            names_until,
            kept,
            held_acks,
            has_work,
            is_complete,
            changed,
        });
    }

    /// Lets requests begin.
    pub(crate) fn complete(&self) {
        if let Some(state) = self.0.get() {
            state.is_complete.store(true, Ordering::SeqCst);
            state.changed.notify_waiters();
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.0.get().is_none_or(|state| state.is_complete.load(Ordering::SeqCst))
    }

    pub(crate) async fn until_complete(&self) {
        if let Some(state) = self.0.get().filter(|_| !self.is_complete()) {
            Box::pin(wait::until(&state.changed, || self.is_complete().then_some(()))).await;
        }
    }

    pub(crate) fn has_inherited_work(&self) -> bool {
        self.0.get().is_some_and(|state| state.has_work)
    }

    pub(crate) fn kept(&self) -> Option<v1::Takeover> {
        self.0.get()?.kept.lock().clone()
    }

    pub(crate) fn attached(&self) {
        self.0.get().inspect(|state| *state.kept.lock() = None);
    }

    /// Keeps an acknowledgement that ends delegations until the replay is over, or returns it.
    pub(crate) fn hold(&self, ack: v1::Ack) -> Option<v1::Ack> {
        let Some(state) = self.0.get() else { return Some(ack) };
        match &mut *state.held_acks.lock() {
            Some(held) => held.push(ack),
            None => return Some(ack),
        }
        None
    }

    /// Ends the replay, and returns the acknowledgements to send.
    pub(crate) fn end_replay(&self) -> Vec<v1::Ack> {
        let Some(state) = self.0.get() else { return Vec::new() };
        let held = state.held_acks.lock().take();
        state.changed.notify_waiters();
        held.unwrap_or_default()
    }

    pub(crate) async fn until_replayed(&self) {
        if let Some(state) = self.0.get() {
            let is_over = || state.held_acks.lock().is_none().then_some(());
            Box::pin(wait::until(&state.changed, is_over)).await;
        }
    }

    /// Adds what the kernel may have from the predecessor. Returns true if that includes names which
    /// the push does not list. Attributes are always added, because cached ACLs do not expire.
    pub(crate) fn add_inherited(&self, push: &v1::Inval, now: BootTime, stale: &mut Stale) -> bool {
        let Some(state) = self.0.get() else { return false };
        let (has_names, mut has_unlisted) = (now < state.names_until, false);
        let known = BTreeSet::from_iter(stale.entries.iter().map(|it| (it.dir, it.name.clone())));
        for what in push.items.iter().filter_map(|item| item.what.as_ref()) {
            match what {
                What::Attr(ino) | What::Nlink0(ino) => stale.attrs.push(Ino(*ino)),
                What::Data(data) => stale.attrs.push(Ino(data.ino)),
                What::DirNames(v1::DirNames { ino, names }) if has_names => {
                    for name in names.iter().filter_map(|name| Name::new(name).ok()) {
                        if !known.contains(&(Ino(*ino), name.clone())) {
                            stale.changed(Ino(*ino), &name);
                        }
                    }
                }
                What::DirAll(_) => has_unlisted |= has_names,
                What::DirNames(_) | What::Undelegate(_) => {}
            }
        }
        has_unlisted
    }
}
