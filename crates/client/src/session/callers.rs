//! How the server maps the credentials of this client's callers.

use super::{Session, establish};
use dfs_core::access::Credentials;
use dfs_core::{FsError, negotiate};
use dfs_proto::{convert, v1};

impl Session {
    /// Whether the server maps root to `nobody`. Known from the first stream, before anything is
    /// cached.
    pub fn root_squash(&self) -> bool {
        self.multiuser || self.state().attached.root_squash
    }

    /// Whether the server executes an early change with the credentials that
    /// [`seen_by_the_server`](Self::seen_by_the_server) predicts.
    pub(crate) fn predicts_callers(&self) -> bool {
        let attached = &self.state().attached;
        !self.multiuser && (!attached.root_squash || attached.defers_squashed)
    }

    /// The server user to which all calls are mapped, if any.
    pub fn acts_as(&self) -> Option<Credentials> {
        self.state().acts_as.clone().filter(|_| !self.multiuser)
    }

    /// The features for a control stream. The callers of a `multiuser` mount have their own
    /// accounts.
    pub(super) fn features(&self) -> Vec<String> {
        let mut features = establish::features();
        features.retain(|feature| !self.multiuser || feature != negotiate::ACCOUNT);
        features
    }

    /// Follows a change of that user's groups. The kernel's names and attributes depend on them.
    pub(super) fn adopt_account(&self, attached: &v1::Attached) {
        let Some(account) = attached.acts_as.as_ref().map(convert::credentials_from) else {
            return;
        };
        if self.state().acts_as.replace(account.clone()).as_ref() != Some(&account) {
            tracing::info!(account.gid, ?account.groups, "the account's groups have changed");
            self.events().inspect(|events| events.stopped(self.clock.now()));
        }
    }

    /// A caller's credentials as the server maps them, unless each user has a ticket.
    pub fn seen_by_the_server(&self, creds: Credentials) -> Credentials {
        let state = self.state();
        match &state.acts_as {
            Some(acts_as) => acts_as.clone(),
            None if state.attached.root_squash => creds.squashed(),
            None => creds,
        }
    }

    /// Whether the server has stopped admitting this client.
    pub fn is_refused(&self) -> bool {
        self.state().refused.is_some()
    }

    /// Waits until it has, and returns the reason.
    pub(crate) async fn until_refused(&self) -> FsError {
        let mut changed = self.gate.subscribe();
        loop {
            if let Some(refusal) = self.state().refused.clone() {
                return refusal;
            }
            changed.changed().await.expect("the sender lives as long as self");
        }
    }

    /// The reason that the server gave for refusing this client.
    pub fn refusal(&self) -> Option<String> {
        self.state().refused.as_ref().map(|error| error.message.clone())
    }
}
