//! Removes one extended attribute (removexattr(2)).

use super::intents::Intents;
use super::{Context, Op, Outcome, Txn, Verdict, xattr};
use crate::nameserver::resolve;
use crate::storage::metadata::Read;
use dfs_core::access::{ACL_DEFAULT, is_acl};
use dfs_core::attr::Kind;
use dfs_core::callback::{Hold, IntentKey, Item};
use dfs_core::xattr::CAPABILITY;
use dfs_core::{Code, FsError, Ino, Result};

/// Removes an extended attribute.
#[derive(Clone, Debug)]
pub struct RemoveXattr {
    /// Inode.
    pub ino: Ino,
    /// The name with its namespace. A missing attribute fails with `NoData`, but removing a missing
    /// ACL succeeds (Linux `ext4_set_acl`).
    pub name: Vec<u8>,
}

impl Op for RemoveXattr {
    fn verb(&self) -> &'static str {
        "removexattr"
    }

    fn grows(&self) -> bool {
        false
    }

    fn intents(&self, _: &Context<'_>, _: &dyn Read) -> Result<Vec<(IntentKey, Hold)>> {
        Ok(Intents::of_attr(self.ino).done())
    }

    fn check(&self, cx: &Context<'_>, view: &dyn Read) -> Result<Verdict> {
        let attr = resolve::attr(view, self.ino)?;
        // As on Linux, any user may remove the default ACL of a non-directory, which has none.
        let no_default = self.name == ACL_DEFAULT && attr.kind != Kind::Directory;
        // The kernel removes it with the credentials of the user who writes or chowns the file.
        let spent = self.name == CAPABILITY && xattr::may_clear_capabilities(cx, view, &attr)?;
        if !no_default && !spent {
            xattr::permit_write(cx, view, &attr, &self.name)?;
        }
        let is_list = is_acl(&self.name);
        if !view.xattrs(self.ino)?.iter().any(|(name, _)| *name == self.name) {
            if is_list {
                return Ok(Verdict::Done(Outcome { object: Some(attr), ..Outcome::default() }));
            }
            let text = format!("no {} on inode {}", self.name.escape_ascii(), self.ino);
            return Err(FsError::new(Code::NoData, text));
        }
        Ok(Verdict::Change(vec![Item::Attr { ino: self.ino }]))
    }

    fn effect(&self, _: &Context<'_>, txn: &mut Txn<'_>) -> Result<Outcome> {
        let mut row = txn.inode(self.ino)?;
        xattr::put(txn, &mut row.attr, &self.name, None)?;
        let object = txn.put_changed(row);
        Ok(Outcome { object: Some(object), ..Outcome::default() })
    }
}
