//! The rows of the metadata store and the cookies of directory entries.

use dfs_core::attr::{Attr, Kind};
use dfs_core::extent::{Extent, ObjectName, Source};
use dfs_core::name::Name;
use dfs_core::refcount::RefCount;
use dfs_core::{Code, Fence, FsError, Ino, Result, SessionId};
use siphasher::sip::SipHasher13;
use std::hash::Hasher;

/// An inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inode {
    /// Its attributes.
    pub attr: Attr,
    /// Stripe unit of its content in bytes.
    pub unit: u64,
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dentry {
    /// The directory.
    pub dir: Ino,
    /// Position in the listing, unique in the directory, fixed for the life of the name.
    pub cookie: u64,
    /// The name.
    pub name: Name,
    /// The inode that the entry refers to.
    pub ino: Ino,
    /// What kind of inode that is.
    pub kind: Kind,
}

/// The extents of one stripe of a file: in order, not overlapping, offsets from the start of the
/// file.
pub type Stripe = Vec<Extent>;

/// The key and the value of a row of the table `record`.
pub type Record = (Vec<u8>, Vec<u8>);

/// A row of the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// An inode.
    Inode(Inode),
    /// A name.
    Name(Dentry),
    /// The stripe of a file with this index.
    Stripe(Ino, u64, Stripe),
}

/// The two sides that an audit of reference counts compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reference {
    /// One extent refers to this object.
    Extent(ObjectName),
    /// The stored count of an object.
    Count(ObjectName, RefCount),
}

/// The key of an object's row: inode, version and index, big-endian, so that keys sort as names do.
pub(crate) fn object_key(name: ObjectName) -> Vec<u8> {
    [&name.ino.0.to_be_bytes()[..], &name.born.to_be_bytes(), &name.n.to_be_bytes()].concat()
}

/// The object of such a key. Fails with `Io`.
pub(crate) fn object_of_key(key: &[u8]) -> Result<ObjectName> {
    let parse = || {
        let (ino, rest) = key.split_first_chunk()?;
        let (born, n) = rest.split_first_chunk()?;
        let (ino, born) = (Ino(u64::from_be_bytes(*ino)), u64::from_be_bytes(*born));
        Some(ObjectName { ino, born, n: u32::from_be_bytes(n.try_into().ok()?) })
    };
    parse().ok_or_else(|| super::corrupt_row("the key of a reference count"))
}

/// Checks that the extents are ordered, disjoint, non-empty and not holes, and that inline data has
/// the right length. Fails with `Invalid`.
pub(super) fn check_stripe(ino: Ino, index: u64, stripe: &Stripe) -> Result<()> {
    let in_order = stripe.windows(2).all(|w| w[0].range.end <= w[1].range.start);
    let whole = stripe.iter().all(|extent| {
        let source_fits = match &extent.source {
            Source::Object(..) => true,
            Source::Inline(bytes) => bytes.len() as u64 == extent.range.len(),
            Source::Hole => false,
        };
        source_fits && !extent.range.is_empty()
    });
    if in_order && whole {
        return Ok(());
    }
    let text = format!("stripe {index} of inode {ino} has invalid or unordered extents");
    Err(FsError::new(Code::Invalid, text))
}

/// An open session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRow {
    /// Session number.
    pub sid: SessionId,
    /// Its fencing number.
    pub epoch: u64,
    /// Identifies the mount.
    pub uuid: [u8; 16],
    /// Identifies one run of the client daemon.
    pub verifier: [u8; 16],
    /// The client's description of itself.
    pub description: String,
    /// Grants with a fence up to this were lost because the session missed a reclaim window.
    pub floor: u64,
    /// The session missed the last reclaim window and has not reconnected since.
    pub absent: bool,
}

/// A record of a grant or of record locks revoked from a session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LostRow {
    /// The session.
    pub sid: SessionId,
    /// The inode.
    pub ino: Ino,
    /// Fence of the lost grant; `None`: the record locks of the inode.
    pub fence: Option<Fence>,
}

/// Names with the same hash share this many consecutive cookies.
pub const COOKIES_PER_HASH: u64 = 256;

/// The first cookie a name may have: a keyed 54-bit hash of it, as a multiple of
/// [`COOKIES_PER_HASH`], never 0 and below 2^63. The key keeps clients from making names collide.
pub fn cookie_base(key: &[u8; 16], name: &Name) -> u64 {
    let mut hasher = SipHasher13::new_with_key(key);
    hasher.write(name.as_bytes());
    let hash = hasher.finish() >> 1;
    (hash / COOKIES_PER_HASH).max(1) * COOKIES_PER_HASH
}
