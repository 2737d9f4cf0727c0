//! ID mapping for a mount that acts as a single server user whose IDs differ from the local ones.

use super::{Acl, Credentials, Entry, Tag};

/// Maps user and group IDs between this machine and the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerMap {
    local: Credentials,
    server: Credentials,
    /// Groups that the user belongs to only on the server appear as the local primary group.
    merges_groups: bool,
}

impl OwnerMap {
    /// The map for a mount whose permissions the kernel checks with the local credentials. `local`
    /// is the local user who mounted; `server` is the corresponding user on the server.
    pub fn new(local: Credentials, server: Credentials) -> OwnerMap {
        OwnerMap { local, server, merges_groups: true }
    }

    /// A map that swaps the two user IDs and the two primary groups, and nothing else. A program
    /// that copies the IDs which it was shown therefore changes nothing.
    pub fn reversible(local: Credentials, server: Credentials) -> OwnerMap {
        OwnerMap { local, server, merges_groups: false }
    }

    /// Whether several of the server's groups can appear as one.
    pub fn merges_groups(&self) -> bool {
        self.merges_groups
    }

    /// Maps the owner and group of a file to local IDs.
    pub fn to_local(&self, uid: u32, gid: u32) -> (u32, u32) {
        let gid = match gid {
            gid if !self.merges_groups => self.swap_groups(gid),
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
        match gid {
            gid if !self.merges_groups => self.swap_groups(gid),
            gid if gid == self.local.gid && !self.server.in_group(gid) => self.server.gid,
            gid => gid,
        }
    }

    /// The server's group after a `chown` to the local group `gid`, for a file that has the
    /// server's group `current`. Setting the group that the file already shows changes nothing.
    pub fn group_after_chown(&self, gid: u32, current: u32) -> u32 {
        if self.to_local(0, current).1 == gid { current } else { self.group_to_server(gid) }
    }

    /// Maps the IDs in an ACL, in either direction. Groups are never merged, because programs write
    /// back the entries that they have read.
    pub fn map_acl(&self, acl: &Acl) -> Acl {
        let is_shared =
            self.server.in_group(self.local.gid) || self.local.in_group(self.server.gid);
        let map = |entry: &Entry| {
            let tag = match entry.tag {
                Tag::User(uid) => Tag::User(self.user_to_server(uid)),
                Tag::Group(_) if self.merges_groups && is_shared => entry.tag,
                Tag::Group(gid) => Tag::Group(self.swap_groups(gid)),
                tag => tag,
            };
            Entry { tag, ..*entry }
        };
        let mut entries = Vec::from_iter(acl.entries().iter().map(map));
        entries.sort_by_key(|entry| entry.tag);
        Acl::new(entries).expect("the kinds of the entries are unchanged")
    }

    fn swap_groups(&self, gid: u32) -> u32 {
        swap(gid, self.local.gid, self.server.gid)
    }
}

fn swap(id: u32, one: u32, other: u32) -> u32 {
    match id {
        id if id == one => other,
        id if id == other => one,
        id => id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Local user 1000 is 2001 on the server, and also in group 3000 there. Both have group 50.
    fn users() -> (Credentials, Credentials) {
        (Credentials::new(1000, 1000, vec![50]), Credentials::new(2001, 2001, vec![50, 3000]))
    }

    #[test]
    fn server_user_maps_to_the_mounting_user() {
        let owners = OwnerMap::new(users().0, users().1);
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

    #[test]
    fn chown_to_the_shown_group_changes_nothing() {
        for map in [OwnerMap::new, OwnerMap::reversible] {
            let owners = map(users().0, users().1);
            for gid in [0, 50, 1000, 2001, 3000] {
                assert_eq!(owners.group_after_chown(owners.to_local(0, gid).1, gid), gid);
            }
            assert_eq!(owners.group_after_chown(1000, 50), 2001);
        }
    }

    #[test]
    fn reversible_map_swaps_only_the_primary_ids() {
        let owners = OwnerMap::reversible(users().0, users().1);
        for (there, here) in [(2001, 1000), (1000, 2001), (3000, 3000), (50, 50)] {
            assert_eq!(owners.to_local(there, there), (here, here));
            assert_eq!((owners.user_to_server(here), owners.group_to_server(here)), (there, there));
        }
    }

    #[test]
    fn acl_is_mapped_sorted_and_mapped_back() {
        let acl = |named: [(Tag, u32); 4]| {
            let base = [Tag::UserObj, Tag::GroupObj, Tag::Mask, Tag::Other].map(|tag| (tag, 6));
            let all = base.into_iter().chain(named).map(|(tag, perm)| Entry { tag, perm });
            let mut entries = Vec::from_iter(all);
            entries.sort_by_key(|entry| entry.tag);
            Acl::new(entries).unwrap()
        };
        let with = |own| {
            acl([
                (Tag::User(own), 4),
                (Tag::User(1500), 2),
                (Tag::Group(own), 1),
                (Tag::Group(3000), 7),
            ])
        };
        for map in [OwnerMap::new, OwnerMap::reversible] {
            let owners = map(users().0, users().1);
            assert_eq!(owners.map_acl(&with(2001)), with(1000));
            assert_eq!(owners.map_acl(&with(1000)), with(2001));
        }
    }
}
