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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ino;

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
