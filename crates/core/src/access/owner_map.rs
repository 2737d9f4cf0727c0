//! ID mapping for a mount that acts as a single server user whose IDs differ from the local ones.

use super::Credentials;

/// Maps user and group IDs between this machine and the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerMap {
    local: Credentials,
    server: Credentials,
}

impl OwnerMap {
    /// `local` is the local user who mounted; `server` is the corresponding user on the server.
    pub fn new(local: Credentials, server: Credentials) -> OwnerMap {
        OwnerMap { local, server }
    }

    /// Maps the owner and group of a file to local IDs. The two users' IDs are swapped. Groups that
    /// the user belongs to only on the server map to the local primary group.
    pub fn to_local(&self, uid: u32, gid: u32) -> (u32, u32) {
        let gid = match gid {
            gid if self.server.in_group(gid) && !self.local.in_group(gid) => self.local.gid,
            gid if gid == self.local.gid && !self.server.in_group(gid) => self.server.gid,
            gid => gid,
        };
        (swap(uid, self.local.uid, self.server.uid), gid)
    }

    /// Maps a local user ID to the server's.
    pub fn user_to_server(&self, uid: u32) -> u32 {
        swap(uid, self.local.uid, self.server.uid)
    }

    /// Maps a local group ID to the server's.
    pub fn group_to_server(&self, gid: u32) -> u32 {
        if gid == self.local.gid && !self.server.in_group(gid) { self.server.gid } else { gid }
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
fn server_user_maps_to_the_mounting_user() {
    // Local user 1000 is 2001 on the server, and also in group 3000 there. Both have group 50.
    let owners = OwnerMap::new(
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
        assert_eq!(owners.to_local(there.0, there.1), here, "{there:?}");
    }
    assert_eq!((owners.user_to_server(1000), owners.user_to_server(2001)), (2001, 1000));
    assert_eq!([1000, 50, 3000].map(|gid| owners.group_to_server(gid)), [2001, 50, 3000]);
    let same = OwnerMap::new(Credentials::new(5, 5, vec![]), Credentials::new(5, 5, vec![]));
    assert_eq!((same.to_local(5, 5), same.to_local(6, 6)), ((5, 5), (6, 6)));
}
