//! POSIX access control lists (acl(5), withdrawn POSIX.1e draft 17) in the form and with the rules
//! Linux gives them (`fs/posix_acl.c`).

use super::Credentials;
use crate::{Code, FsError, Result};

/// Version of the binary form (`POSIX_ACL_XATTR_VERSION`).
const VERSION: u32 = 2;
/// Length of the version header in bytes.
const HEAD: usize = 4;
/// Bytes per entry: 16-bit tag, 16-bit permissions and 32-bit ID, all little-endian.
const ENTRY: usize = 8;
/// Maximum number of entries. The kernel passes on at most one page.
const ENTRIES_MAX: usize = (4096 - HEAD) / ENTRY;
/// The ID of an entry that names no user or group (`ACL_UNDEFINED_ID`).
const NO_ID: u32 = u32::MAX;

/// The subject of an ACL entry. Variants are in the order required within an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tag {
    /// The owner.
    UserObj,
    /// A user.
    User(u32),
    /// The owning group.
    GroupObj,
    /// A group.
    Group(u32),
    /// Upper bound on the permissions of named users, named groups and the owning group.
    Mask,
    /// Everybody else.
    Other,
}

impl Tag {
    /// Sort position of this kind of tag within an ACL.
    fn rank(self) -> u8 {
        match self {
            Tag::UserObj => 0,
            Tag::User(_) => 1,
            Tag::GroupObj => 2,
            Tag::Group(_) => 3,
            Tag::Mask => 4,
            Tag::Other => 5,
        }
    }

    /// The tag value and the user or group ID in the binary form.
    fn numbers(self) -> (u16, u32) {
        match self {
            Tag::UserObj => (0x01, NO_ID),
            Tag::User(uid) => (0x02, uid),
            Tag::GroupObj => (0x04, NO_ID),
            Tag::Group(gid) => (0x08, gid),
            Tag::Mask => (0x10, NO_ID),
            Tag::Other => (0x20, NO_ID),
        }
    }

    /// The inverse of `numbers`.
    fn of_numbers(tag: u16, id: u32) -> Option<Tag> {
        match tag {
            0x01 => Some(Tag::UserObj),
            0x02 if id != NO_ID => Some(Tag::User(id)),
            0x04 => Some(Tag::GroupObj),
            0x08 if id != NO_ID => Some(Tag::Group(id)),
            0x10 => Some(Tag::Mask),
            0x20 => Some(Tag::Other),
            _ => None,
        }
    }
}

/// One entry of an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The user, group or class that the entry applies to.
    pub tag: Tag,
    /// `READ | WRITE | EXEC`.
    pub perm: u32,
}

/// A valid ACL. It has exactly one owner, owning group and other entry, and a mask if it names any
/// user or group. Entries are sorted by the kind of [`Tag`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl(Vec<Entry>);

impl Acl {
    /// Creates an ACL. Fails with `Invalid` if the entries violate the invariants of the type.
    pub fn new(entries: Vec<Entry>) -> Result<Acl> {
        let count = |rank: u8| entries.iter().filter(|entry| entry.tag.rank() == rank).count();
        let names = count(Tag::User(0).rank()) + count(Tag::Group(0).rank());
        let masks = count(Tag::Mask.rank());
        let valid = entries.is_sorted_by_key(|entry| entry.tag.rank())
            && entries.iter().all(|entry| entry.perm & !0o7 == 0)
            && [Tag::UserObj, Tag::GroupObj, Tag::Other].iter().all(|tag| count(tag.rank()) == 1)
            && masks <= 1
            && (names == 0 || masks == 1);
        match valid {
            true => Ok(Acl(entries)),
            false => Err(FsError::new(Code::Invalid, format!("invalid ACL entries: {entries:?}"))),
        }
    }

    /// Decodes the binary form. Fails with `Invalid`, `NotSupported` (unknown version) or
    /// `ArgumentsTooLong` (too many entries).
    pub fn decode(bytes: &[u8]) -> Result<Acl> {
        let Some((head, rest)) = bytes.split_first_chunk::<HEAD>() else {
            return Err(FsError::new(Code::Invalid, "ACL is shorter than its header"));
        };
        if u32::from_le_bytes(*head) != VERSION {
            return Err(FsError::new(Code::NotSupported, "unsupported ACL format version"));
        }
        let (entries, odd) = rest.as_chunks::<ENTRY>();
        if entries.len() > ENTRIES_MAX {
            let text = format!("ACL has too many entries: {}", entries.len());
            return Err(FsError::new(Code::ArgumentsTooLong, text));
        }
        let entries: Option<Vec<Entry>> = entries.iter().map(decode_entry).collect();
        match entries.filter(|_| odd.is_empty()) {
            Some(entries) => Acl::new(entries),
            None => Err(FsError::new(Code::Invalid, "ACL contains a malformed entry")),
        }
    }

    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        for entry in &self.0 {
            let (tag, id) = entry.tag.numbers();
            bytes.extend(tag.to_le_bytes());
            bytes.extend((entry.perm as u16).to_le_bytes());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }

    /// The entries, in order.
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// Whether the ACL is equivalent to plain mode bits.
    pub fn is_mode(&self) -> bool {
        self.0.len() == 3
    }

    /// The owner, group class and other permissions as mode bits (0777).
    pub fn mode(&self) -> u32 {
        let part = |entry: &Entry| self.shift(entry.tag).map(|shift| entry.perm << shift);
        self.0.iter().filter_map(part).sum()
    }

    /// Sets the owner, group class and other permissions from `mode` (chmod(2)).
    pub fn set_mode(&mut self, mode: u32) {
        for at in 0..self.0.len() {
            if let Some(shift) = self.shift(self.0[at].tag) {
                self.0[at].perm = mode >> shift & 0o7;
            }
        }
    }

    /// This ACL with the `mode` that a copy takes from its source. Unlike chmod(2), a wider mask
    /// gives nothing to the users and groups that the ACL names, because the source does not know
    /// them.
    pub fn with_copied_mode(&self, mode: u32) -> Acl {
        let raised = mode >> 3 & 0o7 & !self.mask().unwrap_or(0o7);
        let mut acl = self.clone();
        for entry in acl.0.iter_mut().filter(|it| matches!(it.tag, Tag::User(_) | Tag::Group(_))) {
            entry.perm &= !raised;
        }
        acl.set_mode(mode);
        acl
    }

    /// The access ACL that an inode created with `mode` inherits from this default ACL.
    pub fn inherited(&self, mode: u32) -> Acl {
        let mut acl = self.clone();
        acl.set_mode(self.mode() & mode);
        acl
    }

    /// Bit offset of an entry's permissions in the mode, if the mode includes them. The mask, if
    /// present, replaces the owning group.
    fn shift(&self, tag: Tag) -> Option<u32> {
        match tag {
            Tag::UserObj => Some(6),
            Tag::Mask => Some(3),
            Tag::GroupObj if self.mask().is_none() => Some(3),
            Tag::Other => Some(0),
            Tag::GroupObj | Tag::User(_) | Tag::Group(_) => None,
        }
    }

    fn mask(&self) -> Option<u32> {
        self.0.iter().find(|entry| entry.tag == Tag::Mask).map(|entry| entry.perm)
    }

    /// Whether a caller that is neither owner nor superuser has all of `want`. A matching user
    /// entry is final. Otherwise one matching group must grant all of `want`. If no group matches,
    /// the other entry applies.
    pub(super) fn permits(&self, who: &Credentials, group: u32, want: u32) -> bool {
        let mask = self.mask().unwrap_or(0o7);
        let allows = |entry: &Entry| entry.perm & mask & want == want;
        if let Some(entry) = self.0.iter().find(|entry| entry.tag == Tag::User(who.uid)) {
            return allows(entry);
        }
        let is_mine = |entry: &&Entry| match entry.tag {
            Tag::GroupObj => who.in_group(group),
            Tag::Group(gid) => who.in_group(gid),
            Tag::UserObj | Tag::User(_) | Tag::Mask | Tag::Other => false,
        };
        let mut mine = self.0.iter().filter(is_mine).peekable();
        match mine.peek() {
            Some(_) => mine.any(allows),
            None => self.mode() & want == want,
        }
    }
}

fn decode_entry(bytes: &[u8; ENTRY]) -> Option<Entry> {
    let [tag_low, tag_high, perm_low, perm_high, id @ ..] = *bytes;
    let tag = Tag::of_numbers(u16::from_le_bytes([tag_low, tag_high]), u32::from_le_bytes(id))?;
    Some(Entry { tag, perm: u16::from_le_bytes([perm_low, perm_high]).into() })
}

#[cfg(test)]
mod tests;
