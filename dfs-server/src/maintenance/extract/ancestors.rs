//! Keeps an extracted copy from users whom the directories above the original kept out.

use super::look_up;
use crate::storage::disk;
use crate::storage::metadata::MetaStore;
use dfs_core::Result;
use dfs_core::access::ACL_ACCESS;
use dfs_core::attr::{Attr, Kind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const GROUP_SEARCH: u32 = 0o010;
const OTHERS_SEARCH: u32 = 0o001;

/// The permission bits of `top`, which has this `path`, that its copy in the local directory
/// `parent` must not have.
pub(super) fn withheld(
    store: &dyn MetaStore,
    path: &Path,
    top: &Attr,
    parent: &Path,
) -> Result<u32> {
    if top.kind == Kind::Symlink || is_private(parent, top.uid) {
        return Ok(0);
    }
    let mut bits = 0;
    look_up(store, path, |dir| {
        bits |= if dir.mode & GROUP_SEARCH == 0 || may_have_acl(store, dir) {
            GROUP | OTHERS
        } else if dir.mode & OTHERS_SEARCH != 0 {
            0
        } else if dir.gid == top.gid && !may_have_acl(store, top) {
            OTHERS
        } else {
            GROUP | OTHERS
        };
    })?;
    Ok(bits & top.mode)
}

fn may_have_acl(store: &dyn MetaStore, attr: &Attr) -> bool {
    let lacks_acl = |all: Vec<(Vec<u8>, _)>| all.iter().all(|(name, _)| name[..] != *ACL_ACCESS);
    attr.has_xattrs && !store.xattrs(attr.ino).is_ok_and(lacks_acl)
}

/// Whether only root, the caller or `owner` can reach the entries of a local directory.
fn is_private(dir: &Path, owner: u32) -> bool {
    let excludes_others = |dir: &Path| {
        dir.metadata().is_ok_and(|found| {
            found.mode() & (GROUP_SEARCH | OTHERS_SEARCH) == 0
                && [0, disk::own_user(), owner].contains(&found.uid())
        })
    };
    dir.canonicalize().is_ok_and(|dir| dir.ancestors().any(excludes_others))
}
