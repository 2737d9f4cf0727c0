//! How the server takes those who call it through this client.

use super::Session;
use dfs_core::access::Credentials;

impl Session {
    /// Whether the server takes the superuser for nobody. The first stream says so, before anything
    /// is cached.
    pub fn root_squash(&self) -> bool {
        self.multiuser || self.state().root_squash
    }

    /// The user of the server that all calls act as, whoever makes them.
    pub fn acts_as(&self) -> Option<Credentials> {
        self.state().acts_as.clone().filter(|_| !self.multiuser)
    }

    /// A caller as the server takes him, unless each has a ticket of his own.
    pub fn seen_by_the_server(&self, who: Credentials) -> Credentials {
        let state = self.state();
        match &state.acts_as {
            Some(acts_as) => acts_as.clone(),
            None if state.root_squash => who.squashed(),
            None => who,
        }
    }

    /// Whether the server does not let this client in any more.
    pub fn is_refused(&self) -> bool {
        self.state().refused.is_some()
    }

    /// The reason that the server gave for refusing this client.
    pub fn refusal(&self) -> Option<String> {
        self.state().refused.as_ref().map(|error| error.message.clone())
    }
}
