//! As whom a client may act.

use super::{Credentials, Openers, Reach};
use std::sync::Arc;

/// Who speaks over a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Speaker {
    /// For every user, the superuser included.
    Everybody,
    /// For every user; the superuser is nobody.
    Users,
    /// For himself, whoever he says he is.
    One(Credentials),
}

impl Speaker {
    /// Who acts when `stated` is said to.
    pub fn admit(&self, stated: Credentials, reach: Reach) -> Credentials {
        let (who, openers) = match self {
            Speaker::Everybody => (stated, Openers::Anybody),
            Speaker::Users => (stated.squashed(), Openers::AllButRoot),
            Speaker::One(who) => (who.clone(), Openers::Among(Arc::default())),
        };
        Credentials { reach, openers, ..who }
    }
}

impl Credentials {
    /// Who acts in place of this caller at a machine that has shown tickets of `users`. `by_ticket`: the machine says
    /// that it is this one of them.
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
    fn caller_by_ticket_is_a_user_who_has_shown_one_or_nobody() {
        let reach = Reach { root: Ino(9), read_only: true };
        let users: Arc<[_]> = [Credentials::new(5, 6, vec![7])].into();
        let nobody = Credentials::nobody().uid;
        for speaker in [Speaker::Everybody, Speaker::One(Credentials::new(8, 8, Vec::new()))] {
            let machine = speaker.admit(Credentials::new(8, 0, vec![1]), reach);
            let acts = |said| machine.clone().among(users.clone(), said);
            assert_eq!([None, Some(0), Some(8)].map(|said| acts(said).uid), [8, nobody, nobody]);
            let who = acts(Some(5));
            assert_eq!((who.uid, who.gid, who.groups, who.reach), (5, 6, vec![7], reach));
        }
    }

    #[test]
    fn speaker_decides_who_acts() {
        let user = |uid| Credentials::new(uid, uid, vec![7]);
        let alice = Speaker::One(user(1000));
        let cases = [
            (&Speaker::Everybody, 0, 0),
            (&Speaker::Everybody, 5, 5),
            (&Speaker::Users, 0, Credentials::nobody().uid),
            (&Speaker::Users, 5, 5),
            (&alice, 0, 1000),
            (&alice, 5, 1000),
        ];
        let reach = Reach { root: Ino(9), read_only: true };
        for (speaker, stated, acts) in cases {
            let who = speaker.admit(user(stated), reach);
            assert_eq!(who.openers == Openers::Anybody, *speaker == Speaker::Everybody);
            assert_eq!((who.uid, who.reach), (acts, reach), "{speaker:?} {stated}");
        }
        assert_eq!(alice.admit(user(0), reach).privileges, user(1000).privileges);
    }
}
