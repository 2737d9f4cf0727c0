//! Operations for clients that synchronize a tree: conditional removal, and `user.*` attributes.

use super::{Paths, Place, TargetCheck, User, not_found};
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op::{self, ConditionalRemove, XattrMode};
use crate::nameserver::replies::{REREADS, busy};
use dfs_core::access::{self, EXEC, READ, WRITE};
use dfs_core::attr::{Attr, Kind};
use dfs_core::identity::Identity;
use dfs_core::{Code, Ino, Result};

/// The expected state of an entry. A field that is `None` matches anything.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExpectedEntry {
    /// The inode.
    pub ino: Option<Ino>,
    /// The version of its content.
    pub version: Option<u64>,
}

/// Names, each with its namespace, and values.
pub type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// The prefix of user extended attributes.
const USER: &[u8] = b"user.";

impl Paths {
    /// Removes a file (after waiting for its writers), a link or an empty directory, if it still
    /// matches `seen`. Errors: `StaleVersion` if not, and those of [`Paths::remove`].
    pub async fn remove_expected(
        &self,
        user: &User,
        place: &Place,
        seen: ExpectedEntry,
    ) -> Result<()> {
        let result = async {
            let session = self.session(user)?;
            let (dir, name, found) = self.entry(&session, place).await?;
            let dir = dir.ino;
            let found = found.ok_or_else(not_found)?;
            let ExpectedEntry { ino, version } = seen;
            if found.kind == Kind::Directory {
                let op = op::Rmdir { dir, name: name.clone(), at: None };
                let removal = ConditionalRemove { op, dir, name, ino, version };
                return self.change(&session, Mutation::new(removal)).await.map(drop);
            }
            let op = op::Unlink { dir, name: name.clone(), at: None };
            let removal = Mutation::new(ConditionalRemove { op, dir, name, ino, version });
            self.unlink(&session, dir, &found, removal).await
        };
        self.explain(user, &[place], result.await).await
    }

    /// The identity of the file system, after a new checkpoint if one is requested, and the last
    /// checkpoint of an earlier or the current `start`.
    pub async fn history(&self, start: u64, checkpoint: bool) -> Result<(Identity, Option<u64>)> {
        let identity = match checkpoint {
            true => self.server.history.checkpoint().await?,
            false => self.server.history.identity(),
        };
        Ok((
            identity,
            self.server.blocking(move |server| server.history.last_checkpoint(start)).await?,
        ))
    }

    /// As [`Paths::remove`], if `precondition` accepts what is removed. For a recursive removal that
    /// is the directory before its first entry is removed.
    pub async fn remove_if(
        &self,
        user: &User,
        place: &Place,
        recursive: bool,
        precondition: TargetCheck<'_>,
    ) -> Result<()> {
        let result = async {
            let session = self.session(user)?;
            for _ in 0..REREADS {
                let (dir, _, found) = self.entry(&session, place).await?;
                let found = found.ok_or_else(not_found)?;
                self.server.reader.access(&session.caller(), dir.ino, WRITE | EXEC)?;
                precondition(Some(&found))?;
                if recursive && found.kind == Kind::Directory {
                    return self.remove(user, place, true).await.map(drop);
                }
                let seen = ExpectedEntry { ino: Some(found.ino), version: Some(found.content_ver) };
                match self.remove_expected(user, place, seen).await {
                    Err(error) if error.code == Code::StaleVersion => {}
                    removed => return removed,
                }
            }
            Err(busy("file"))
        };
        self.explain(user, &[place], result.await).await
    }

    /// The attributes `user.*` of a file or a directory, by name. Errors: `NotFound`, `AccessDenied`.
    pub async fn user_xattrs(&self, user: &User, place: &Place) -> Result<Xattrs> {
        self.visible_xattrs(user, place, false).await
    }

    /// Like [`user_xattrs`](Paths::user_xattrs), and `with_acls` also the ACLs.
    #[doc(hidden)]
    pub async fn visible_xattrs(
        &self,
        user: &User,
        place: &Place,
        with_acls: bool,
    ) -> Result<Xattrs> {
        let result = async {
            let session = self.session(user)?;
            let ino = self.find(&session, place).await?.ino;
            self.xattrs_of(&session, ino, with_acls).await
        };
        self.explain(user, &[place], result.await).await
    }

    async fn xattrs_of(
        &self,
        session: &super::EphemeralSession,
        ino: Ino,
        with_acls: bool,
    ) -> Result<Xattrs> {
        let found = session.retry(|caller| async move {
            self.server.reader.access(&caller, ino, READ)?;
            self.server.reader.extended_attributes(&caller, ino).await
        });
        let ((_, all), _) = found.await?;
        let is_acl = |name: &[u8]| with_acls && access::is_acl(name);
        Ok(all.into_iter().filter(|(name, _)| name.starts_with(USER) || is_acl(name)).collect())
    }

    /// Replaces all `user.*` attributes of a file or directory, one at a time. Errors: `Invalid`
    /// for another namespace, and those of setxattr(2).
    pub async fn set_user_xattrs(
        &self,
        user: &User,
        place: &Place,
        wanted: Xattrs,
    ) -> Result<Attr> {
        let result = async {
            if let Some((name, _)) = wanted.iter().find(|(name, _)| !name.starts_with(USER)) {
                fail!(Invalid, "{} is not a user.* attribute", name.escape_ascii());
            }
            let session = self.session(user)?;
            let mut attr = self.find(&session, place).await?;
            let (ino, old) = (attr.ino, self.xattrs_of(&session, attr.ino, false).await?);
            // Remove first, to free space for the new attributes.
            for (name, _) in &old {
                if !wanted.iter().any(|(other, _)| other == name) {
                    let remove = op::RemoveXattr { ino, name: name.clone() };
                    attr = self.change(&session, Mutation::new(remove)).await?;
                }
            }
            for (name, value) in wanted {
                if !old.iter().any(|(other, before)| *other == name && *before == value) {
                    let set = op::SetXattr { ino, name, value, mode: XattrMode::Any };
                    attr = self.change(&session, Mutation::new(set)).await?;
                }
            }
            Ok(attr)
        };
        self.explain(user, &[place], result.await).await
    }
}
