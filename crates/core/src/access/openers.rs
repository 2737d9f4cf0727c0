//! How far the word of a client counts that a file is open there.
//!
//! Permissions are checked when a file is opened, and a client fetches and saves content later, for all its
//! users at once. It is believed if somebody for whom it speaks could open the file.

use super::{Acl, Credentials, EXEC, READ, WRITE, permits};
use crate::attr::Attr;
use std::sync::Arc;

/// Who may have opened a file at a client, besides the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Openers {
    /// Every user.
    Anybody,
    /// Every user but the superuser, in any group.
    AllButRoot,
    /// These.
    Among(Arc<[Credentials]>),
}

impl Openers {
    /// Whether one of them has one of the permissions `any` on an inode with this access control list, or owns it:
    /// he could give them to himself.
    pub fn could_open(&self, attr: &Attr, acl: Option<&Acl>, any: u32) -> bool {
        match self {
            Openers::Anybody => true,
            // No entry of a list gives more than the bits of the group do.
            Openers::AllButRoot => attr.uid != 0 || (attr.mode | attr.mode >> 3) & any != 0,
            Openers::Among(users) => users.iter().any(|user| {
                let has = |one| any & one != 0 && permits(user, attr, acl, one);
                user.uid == attr.uid || [READ, WRITE, EXEC].into_iter().any(has)
            }),
        }
    }
}

#[test]
fn client_is_believed_if_one_of_its_users_could_open_the_file() {
    let two = Openers::Among([5, 6].map(|uid| Credentials::new(uid, uid + 10, Vec::new())).into());
    // Owner, group, mode, permissions; whether a machine is believed, and one of these two users.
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
