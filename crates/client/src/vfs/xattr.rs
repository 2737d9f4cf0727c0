//! Extended attributes (xattr(7)).

use super::{Vfs, XattrMode, xattr_effect};
use crate::client::Client;
use crate::metadata::{Key, Xattrs};
use crate::transport::Call;
use dfs_core::access::{ACL_ACCESS, ACL_DEFAULT, Credentials, Privilege};
use dfs_core::attr::{Attr, Kind, SetAttr};
use dfs_core::xattr::{CAPABILITY, Namespace, namespace};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};

/// A virtual, read-only attribute that names the recovery entry with the file's unsaved bytes
/// (PROTOCOL 2.4).
const CONFLICT: &[u8] = b"user.dfs.conflict";

impl Vfs {
    /// The value of one attribute. Errors: `NoData` if there is none; `NotSupported` and `Invalid`
    /// for invalid names.
    pub async fn getxattr(&self, ino: Ino, name: &[u8]) -> Result<Vec<u8>> {
        if name == CONFLICT
            && let Some(entry) = self.content.conflict_of(ino)
        {
            return Ok(entry.into_bytes());
        }
        if namespace(name)? == Namespace::Acl {
            self.share_acls(ino).await?;
        }
        let all = self.client.xattrs(ino).await?;
        match all.binary_search_by(|(n, _)| n.as_slice().cmp(name)) {
            Ok(at) if !self.is_removed_by_commit(ino, name) => Ok(all[at].1.clone()),
            Ok(_) | Err(_) => {
                let text = format!("inode {ino} has no attribute '{}'", name.escape_ascii());
                Err(FsError::new(Code::NoData, text))
            }
        }
    }

    /// The fast path of [`getxattr`](Vfs::getxattr) for `security.capability`, which Linux reads
    /// before the first write to each file and which is nearly always absent.
    pub fn getxattr_now(&self, ino: Ino, name: &[u8]) -> Option<Result<Vec<u8>>> {
        if name != CAPABILITY {
            return None;
        }
        self.client.session.lease_left()?;
        let attr = self.client.metadata.attr(ino)?;
        (!attr.has_xattrs).then(|| Err(FsError::from(Code::NoData)))
    }

    /// Names of all attributes the caller may know of, in order: `trusted.` is hidden from the
    /// unprivileged.
    pub async fn listxattr(&self, creds: &Credentials, ino: Ino) -> Result<Vec<Vec<u8>>> {
        let all = self.client.xattrs(ino).await?;
        let shown = |name: &[u8]| {
            let hidden =
                matches!(namespace(name), Ok(Namespace::Trusted)) && !creds.may(Privilege::Admin);
            !hidden && !self.is_removed_by_commit(ino, name)
        };
        let names = all.iter().map(|(name, _)| name).filter(|name| shown(name));
        let mut names: Vec<Vec<u8>> = names.cloned().collect();
        if self.content.conflict_of(ino).is_some() {
            names.push(CONFLICT.to_vec());
        }
        Ok(names)
    }

    /// Sets one attribute. Errors: `Exists`, `NoData` (by mode), `NotSupported` (namespace),
    /// `AccessDenied`, `NotPermitted`, `ReadOnly`, `NoSpace`.
    pub async fn setxattr(
        &self,
        creds: &Credentials,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
    ) -> Result<()> {
        self.writable()?;
        if name == CONFLICT {
            return Err(FsError::new(Code::NotPermitted, "user.dfs.conflict is read-only"));
        }
        let is_unconditional = matches!(mode, XattrMode::Any);
        // `cp -a` and `sed -i` copy the mode of a new file as an ACL.
        if is_unconditional
            && self.client.pending.creates.has(ino)
            && let Some(attr) = self.client.metadata.attr(ino)
            && let Some(mode) = xattr_effect::as_mode(&attr, name, value)
        {
            let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
            return Box::pin(self.setattr(creds, ino, None, set)).await.map(drop);
        }
        let mode = match mode {
            XattrMode::Any => v1::XattrMode::Unspecified,
            XattrMode::Create => v1::XattrMode::Create,
            XattrMode::Replace => v1::XattrMode::Replace,
            XattrMode::Never => v1::XattrMode::Never,
        };
        self.save_before(ino, name).await?;
        let xattr = v1::Xattr { name: name.to_vec().into(), value: value.to_vec().into() };
        let request = v1::SetXattrReq {
            ino: ino.0,
            xattr: Some(xattr),
            mode: mode.into(),
            ..Default::default()
        };
        let has_room = self.client.pending.creates.has_room(self.client.clock.now());
        let request_at = |at| v1::SetXattrReq { at: Some(at), ..request.clone() };
        if is_unconditional
            && has_room
            && self.change_xattr_early(creds, ino, name, Some(value), request_at).await?
        {
            return Ok(());
        }
        self.change_xattr(creds, ino, request).await
    }

    /// Removes one attribute. Errors: `NoData` if there is none; else as `setxattr`.
    pub async fn removexattr(&self, creds: &Credentials, ino: Ino, name: &[u8]) -> Result<()> {
        self.writable()?;
        self.save_before(ino, name).await?;
        let request =
            v1::RemoveXattrReq { ino: ino.0, name: name.to_vec().into(), ..Default::default() };
        let request_at = |at| v1::RemoveXattrReq { at: Some(at), ..request.clone() };
        if self.lacks_acl(creds, ino, name)
            || self.change_xattr_early(creds, ino, name, None, request_at).await?
        {
            return Ok(());
        }
        self.change_xattr(creds, ino, request).await
    }

    /// Whether removing `name` is known to succeed without effect, as it does for a missing ACL.
    fn lacks_acl(&self, creds: &Credentials, ino: Ino, name: &[u8]) -> bool {
        let has_none =
            |attr: Attr| !attr.has_xattrs && attr.kind == Kind::Directory && creds.owns(&attr);
        [ACL_ACCESS, ACL_DEFAULT].contains(&name)
            && self.client.acknowledges_early()
            && self.client.session.lease_left().is_some()
            && self.client.metadata.is_delegated(ino)
            && self.client.metadata.attr(ino).is_some_and(has_none)
    }

    /// Sets or removes an attribute of a delegated inode locally, and sends the change. Returns
    /// true if it is in flight, and false if nothing was done.
    async fn change_xattr_early<Q: Call<Reply = v1::AttrRep>>(
        &self,
        creds: &Credentials,
        ino: Ino,
        name: &[u8],
        value: Option<&[u8]>,
        request: impl FnOnce(v1::Timestamp) -> Q,
    ) -> Result<bool> {
        let change = |attr: &Attr, before: Option<&Xattrs>| {
            xattr_effect::predict(creds, attr, before?, name, value)
        };
        Ok(self.client.session.delegates()
            && self.change_attr_early(creds, ino, change, request).await?)
    }

    async fn change_xattr<Q: Call<Reply = v1::AttrRep>>(
        &self,
        creds: &Credentials,
        ino: Ino,
        request: Q,
    ) -> Result<()> {
        let (stamp, now) = (self.client.metadata.stamp(), self.client.clock.now());
        let apply = move |client: &Client, reply: &v1::AttrRep| {
            if reply.roomy {
                client.pending.creates.record_free_space(true, now);
            }
            let attr = convert::need_attr(reply.attr.clone())?;
            client.metadata.own_attr(stamp, &reply.mark.unwrap_or_default(), attr);
            Ok(())
        };
        self.client.change(creds, vec![Key::Attr(ino)], request, apply).await?;
        self.changed_attr_synchronously(creds, ino).await;
        Ok(())
    }

    /// The kernel caches ACLs, and their absence, until the inode is invalidated. So either every
    /// later change must invalidate it, or it is invalidated now.
    async fn share_acls(&self, ino: Ino) -> Result<()> {
        self.client.attr(ino).await?;
        if !self.client.metadata.share_acls(ino) {
            self.client.kernel.forget_attr(ino);
        }
        Ok(())
    }

    /// Commits earlier writes before this attribute changes, since their commit would remove it.
    async fn save_before(&self, ino: Ino, name: &[u8]) -> Result<()> {
        if self.is_removed_by_commit(ino, name) { self.content.save(ino).await } else { Ok(()) }
    }

    /// Whether committing the unsaved writes will remove the attribute.
    fn is_removed_by_commit(&self, ino: Ino, name: &[u8]) -> bool {
        name == CAPABILITY && self.content.services.files.is_written(ino)
    }
}
