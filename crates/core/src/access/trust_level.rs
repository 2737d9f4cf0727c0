//! The identities that a client may assume.

use super::{AccessScope, Credentials, Openers};
use std::sync::Arc;

/// The users on whose behalf a connection may act.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustLevel {
    /// Every user, including the superuser.
    Everybody,
    /// Every user, with the superuser squashed to `nobody`.
    Users,
    /// One fixed user, regardless of the identity that a request claims.
    One(Credentials),
}

impl TrustLevel {
    /// The effective credentials of a request that claims to come from `stated`.
    pub fn admit(&self, stated: Credentials, reach: AccessScope) -> Credentials {
        let (who, openers) = match self {
            TrustLevel::Everybody => (stated, Openers::Anybody),
            TrustLevel::Users => (stated.squashed(), Openers::AllButRoot),
            TrustLevel::One(who) => (who.clone(), Openers::Among(Arc::default())),
        };
        Credentials { reach, openers, ..who }
    }
}

impl Credentials {
    /// The effective credentials on a machine that has presented tickets for `users`. `by_ticket`
    /// is the user that the machine claims for this request; without a ticket it maps to `nobody`.
    pub fn among(self, users: Arc<[Credentials]>, by_ticket: Option<u32>) -> Credentials {
        let proven = |uid| users.iter().find(|user| user.uid == uid).cloned();
        let user = by_ticket.map(|uid| proven(uid).unwrap_or_else(Credentials::nobody));
        let openers = match &self.openers {
            Openers::Among(_) => Openers::Among(users),
            all => all.clone(),
        };
        Credentials { reach: self.reach, openers, ..user.unwrap_or(self) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ino;

    #[test]
    fn caller_by_ticket_maps_to_nobody_without_a_ticket() {
        let reach = AccessScope { root: Ino(9), read_only: true };
        let users: Arc<[_]> = [Credentials::new(5, 6, vec![7])].into();
        let nobody = Credentials::nobody().uid;
        for trust_level in
            [TrustLevel::Everybody, TrustLevel::One(Credentials::new(8, 8, Vec::new()))]
        {
            let machine = trust_level.admit(Credentials::new(8, 0, vec![1]), reach);
            let effective = |claimed| machine.clone().among(users.clone(), claimed);
            assert_eq!(
                [None, Some(0), Some(8)].map(|claimed| effective(claimed).uid),
                [8, nobody, nobody]
            );
            let who = effective(Some(5));
            assert_eq!((who.uid, who.gid, who.groups, who.reach), (5, 6, vec![7], reach));
        }
    }

    #[test]
    fn trust_level_determines_effective_credentials() {
        let user = |uid| Credentials::new(uid, uid, vec![7]);
        let alice = TrustLevel::One(user(1000));
        let cases = [
            (&TrustLevel::Everybody, 0, 0),
            (&TrustLevel::Everybody, 5, 5),
            (&TrustLevel::Users, 0, Credentials::nobody().uid),
            (&TrustLevel::Users, 5, 5),
            (&alice, 0, 1000),
            (&alice, 5, 1000),
        ];
        let reach = AccessScope { root: Ino(9), read_only: true };
        for (trust_level, stated, effective) in cases {
            let who = trust_level.admit(user(stated), reach);
            assert_eq!(who.openers == Openers::Anybody, *trust_level == TrustLevel::Everybody);
            assert_eq!((who.uid, who.reach), (effective, reach), "{trust_level:?} {stated}");
        }
        assert_eq!(alice.admit(user(0), reach).privileges, user(1000).privileges);
    }
}
