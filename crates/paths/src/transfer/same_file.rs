//! Keeps a file from being replaced by itself, or by a link to itself.

use super::LINKS_MAX;
use crate::client::{Client, Entry};
use crate::failure::{Failure, Result};
use crate::mounts;
use crate::path::TreePath;
use dfs_core::attr::Kind;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Fails if `to` is the same file as `from`, or the file that the symbolic link `from` points
/// to. Replacing it would destroy the only copy.
pub async fn refuse(
    client: &Client,
    from: &TreePath,
    source: &Entry,
    to: &TreePath,
    target: &Entry,
) -> Result<()> {
    let is_link_to_file = source.attr.kind == Kind::Symlink && target.attr.kind != Kind::Symlink;
    if source.attr.ino == target.attr.ino
        || is_link_to_file && Box::pin(referent(client, from)).await == Some(to.absolute())
    {
        return Err(Failure::line(format!("{from} and {to} are the same file")));
    }
    Ok(())
}

/// The absolute path that a link leads to, if that is known: the meaning of an absolute target
/// depends on where the tree is mounted.
async fn referent(client: &Client, link: &TreePath) -> Option<Vec<u8>> {
    let reversed = |path: &[u8]| -> Vec<Vec<u8>> {
        path.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec).collect()
    };
    let (mut at, mut rest, mut links) = (b"/".to_vec(), reversed(&link.absolute()), 0);
    while let Some(name) = rest.pop() {
        let next = TreePath::new(&at, &name);
        let attr = client.lookup(&next).await.ok()??.attr;
        if attr.kind != Kind::Symlink {
            at = next.absolute();
            continue;
        }
        links += 1;
        if links > LINKS_MAX {
            return None;
        }
        let mut target = attr.link_target;
        if target.starts_with(b"/") {
            let local = OsStr::from_bytes(&target).as_ref();
            target = mounts::source_at(&mounts::table(), local)?.here;
            at = b"/".to_vec();
        }
        rest.extend(reversed(&target));
    }
    Some(at)
}
