//! Whose files are whose on a mount that acts as one user of the server, who has other numbers there.

use super::Credentials;

/// Users and groups as they are here, and as they are at the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owners {
    here: Credentials,
    there: Credentials,
}

impl Owners {
    /// `here` is who has mounted, `there` the user that he acts as.
    pub fn new(here: Credentials, there: Credentials) -> Owners {
        Owners { here, there }
    }

    /// Owner and group of a file as this machine sees them: what is his belongs to who has mounted, and so does
    /// what belongs to a group that he is only in there. Whoever has his number there gets the other one.
    pub fn to_here(&self, uid: u32, gid: u32) -> (u32, u32) {
        let gid = match gid {
            gid if self.there.in_group(gid) && !self.here.in_group(gid) => self.here.gid,
            gid if gid == self.here.gid && !self.there.in_group(gid) => self.there.gid,
            gid => gid,
        };
        (swap(uid, self.here.uid, self.there.uid), gid)
    }

    /// A user of this machine, as the server calls him.
    pub fn user_to_there(&self, uid: u32) -> u32 {
        swap(uid, self.here.uid, self.there.uid)
    }

    /// The same of a group.
    pub fn group_to_there(&self, gid: u32) -> u32 {
        if gid == self.here.gid && !self.there.in_group(gid) { self.there.gid } else { gid }
    }
}

fn swap(id: u32, one: u32, other: u32) -> u32 {
    match id {
        id if id == one => other,
        id if id == other => one,
        id => id,
    }
}

#[test]
fn owner_there_is_who_has_mounted_here() {
    // 1000 at home is 2001 at work, where he is in the team 3000, too; both know the group 50.
    let owners = Owners::new(
        Credentials::new(1000, 1000, vec![50]),
        Credentials::new(2001, 2001, vec![50, 3000]),
    );
    for (there, here) in [
        ((2001, 2001), (1000, 1000)),
        ((2001, 3000), (1000, 1000)),
        ((0, 50), (0, 50)),
        ((1000, 1000), (2001, 2001)),
        ((7, 7), (7, 7)),
    ] {
        assert_eq!(owners.to_here(there.0, there.1), here, "{there:?}");
    }
    assert_eq!((owners.user_to_there(1000), owners.user_to_there(2001)), (2001, 1000));
    assert_eq!([1000, 50, 3000].map(|gid| owners.group_to_there(gid)), [2001, 50, 3000]);
    let same = Owners::new(Credentials::new(5, 5, vec![]), Credentials::new(5, 5, vec![]));
    assert_eq!((same.to_here(5, 5), same.to_here(6, 6)), ((5, 5), (6, 6)));
}
