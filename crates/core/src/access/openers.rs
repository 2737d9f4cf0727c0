//! Decides whether to trust a client's claim that it has a file open.
//!
//! Permissions are checked at open, but a client fetches and saves data later, for all its users
//! together. The server accepts the claim if any user that the client acts for could open the file.

use super::{Acl, Credentials, EXEC, READ, WRITE, permits};
use crate::attr::Attr;
use std::sync::Arc;

/// The users, besides the caller, that may have opened a file on a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Openers {
    /// Every user.
    Anybody,
    /// Every user but the superuser, in any group.
    AllButRoot,
    /// Only the listed users.
    Among(Arc<[Credentials]>),
}

impl Openers {
    /// Whether one of these users has any permission in `any` on an inode. Ownership is sufficient,
    /// because the owner can change the permissions.
    pub fn could_open(&self, attr: &Attr, acl: Option<&Acl>, any: u32) -> bool {
        match self {
            Openers::Anybody => true,
            // No ACL entry grants more than the group bits.
            Openers::AllButRoot => attr.uid != 0 || (attr.mode | attr.mode >> 3) & any != 0,
            Openers::Among(users) => users.iter().any(|user| {
                let has = |one| any & one != 0 && permits(user, attr, acl, one);
                user.uid == attr.uid || [READ, WRITE, EXEC].into_iter().any(has)
            }),
        }
    }
}

#[test]
fn client_is_trusted_if_one_of_its_users_could_open_the_file() {
    let two = Openers::Among([5, 6].map(|uid| Credentials::new(uid, uid + 10, Vec::new())).into());
    // Owner, group, mode, permissions; expected result for `AllButRoot` and for the two users.
    for (uid, gid, mode, any, believed) in [
        (0, 0, 0o700, READ | WRITE | EXEC, (false, false)),
        (0, 0, 0o644, WRITE, (false, false)),
        (0, 0, 0o644, READ | WRITE, (true, true)),
        (0, 16, 0o660, WRITE, (true, true)),
        (0, 17, 0o660, WRITE, (true, false)),
        (6, 0, 0o000, WRITE, (true, true)),
        (7, 0, 0o600, READ, (true, false)),
    ] {
        let attr = Attr { uid, gid, mode, ..crate::attr::tests::attr(crate::attr::Kind::File) };
        let could = |openers: &Openers| openers.could_open(&attr, None, any);
        assert_eq!((could(&Openers::AllButRoot), could(&two)), believed, "{uid}:{gid} {mode:o}");
        assert!(could(&Openers::Anybody) && !could(&Openers::Among(Arc::default())));
    }
}
