//! Reading and changing attributes.

use super::{Entry, Vfs};
use crate::client::lock_holders;
use crate::metadata::permissions::{self, acl_among};
use crate::metadata::{AttrChange, Xattrs};
use crate::pending::queue::Guard;
use dfs_core::access::{self, Credentials};
use dfs_core::attr::{Attr, Kind, S_ISGID, S_ISUID, SetAttr};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::atomic::Ordering::SeqCst;

/// The set-user-ID and set-group-ID bits.
pub(super) const SET_ID: u32 = S_ISUID | S_ISGID;

/// Maximum number of versions that a stat of an open file follows. Of two concurrent stats the
/// kernel keeps the first reply, so both should report the newest version.
const FOLLOWED: u32 = 100;

impl Vfs {
    /// Attributes (stat(2)). A handle makes no difference: all handles of an inode share one view.
    pub async fn getattr(&self, ino: Ino, _fh: Option<u64>) -> Result<Entry> {
        let mut attr = self.client.attr(ino).await?;
        for _ in 0..FOLLOWED {
            if !self.content.services.files.is_behind(&attr) {
                break;
            }
            match self.content.revalidator.advance_to(&attr).await {
                Err(error) if error.code == Code::Interrupted => return Err(error),
                // On failure its readers continue with the cached version.
                Err(_) => break,
                Ok(()) => attr = self.client.attr(ino).await?,
            }
        }
        Ok(self.client.entry(attr))
    }

    /// Like [`getattr`](Vfs::getattr), if that needs no request.
    pub fn getattr_now(&self, ino: Ino) -> Option<Result<Entry>> {
        self.client.session.lease_left()?;
        let attr = self.client.metadata.attr(ino)?;
        if self.content.services.files.is_behind(&attr) {
            return None;
        }
        self.client.metrics.hits.inc();
        self.record_if_root(&attr);
        Some(Ok(self.client.entry(attr)))
    }

    /// Changes attributes (chmod(2), chown(2), utimensat(2), truncate(2)). `fh`: through this
    /// handle, which was opened for writing if a size is set. Errors: `NotPermitted`,
    /// `AccessDenied`, `ReadOnly`, `FileTooBig`; with a size those of taking the write lease.
    pub async fn setattr(
        &self,
        creds: &Credentials,
        ino: Ino,
        fh: Option<u64>,
        mut set: SetAttr,
    ) -> Result<Entry> {
        if set.is_empty() {
            return self.getattr(ino, fh).await;
        }
        self.writable()?;
        lock_holders::wait_for_close(&self.client, &[ino]).await;
        lock_holders::check(&self.client, &[ino])?;
        // A later commit of buffered writes would change the times and the set-ID bits again.
        self.content.tokens.flush_inode(ino).await?;
        if set.size.is_some() && fh.is_none() {
            self.check_for_squashed(creds, ino, access::WRITE).await?;
        }
        if set.mtime.is_some() && set.size.is_none() {
            self.content.collect_mapped_pages(ino).await?;
        }
        if let Some(size) = set.size {
            let attr = match fh.filter(|fh| self.strict.has(*fh)) {
                Some(fh) => self.truncate_strict(creds, ino, fh, size).await?,
                None => self.content.writer.set_size(creds, ino, fh, size).await?,
            };
            self.content.tokens.refused.replaced(ino, Range::new(size, u64::MAX));
            set.size = None;
            if set.is_empty() {
                return Ok(self.client.entry(attr));
            }
        }
        if let Some(attr) = self.stage(creds, ino, &set).await? {
            return Ok(self.client.entry(attr));
        }
        // The commit of earlier writes would overwrite the new time, unless it precedes the change.
        let follows_commit = self.client.pending.creates.has(ino) && self.content.is_work_sent(ino);
        if set.mtime.is_some() && !follows_commit {
            self.content.save(ino).await?;
        }
        if self.change_early(creds, ino, &set).await? {
            return Ok(self.client.entry(self.client.attr(ino).await?));
        }
        if set.mtime.is_some() && follows_commit {
            self.content.save(ino).await?;
        }
        let attr = self.set_at_server(creds, ino, fh, &set, None).await?;
        if set.uid.or(set.gid).is_some() && self.client.metadata.has_owner_quotas.load(SeqCst) {
            self.content.services.files.forget_quotas(Some(ino));
        }
        self.changed_attr_synchronously(creds, ino).await;
        self.record_if_root(&attr);
        Ok(self.client.entry(attr))
    }

    /// Stages new times for the next commit if the file is open for writing here and the caller
    /// clearly may set them; otherwise the server decides. Mode and owner are not staged, since
    /// other clients must see permission changes immediately, unless the create is still deferred.
    async fn stage(&self, creds: &Credentials, ino: Ino, set: &SetAttr) -> Result<Option<Attr>> {
        if set.size.is_some() || !self.client.is_open(ino) {
            return Ok(None);
        }
        let mut attr = self.client.attr(ino).await?;
        if self.change_deferred(creds, &attr, set) {
            attr = self.client.attr(ino).await?;
        }
        if creds.owns(&attr)
            && let Some(times) = only_times(&attr, set)
            && self.content.stage_attrs(ino, &times)
        {
            return Ok(Some(attr));
        }
        if set.mode.is_some_and(|mode| mode & SET_ID != 0) || self.may_exceed_quota(&attr, set) {
            // A later commit of earlier writes would clear the new bits, or exceed the new quota.
            self.content.save(ino).await?;
        }
        Ok(None)
    }

    /// Applies the mode and owner in `set` to a file whose create is deferred, if the caller
    /// clearly may (`docs/internals/design/delegated-directories.md`).
    fn change_deferred(&self, creds: &Credentials, attr: &Attr, set: &SetAttr) -> bool {
        let new = SetAttr { mode: set.mode, uid: set.uid, gid: set.gid, ..SetAttr::default() };
        if new.is_empty()
            || !may_change_without_side_effects(creds, attr, &new)
            || self.may_exceed_quota(attr, set)
        {
            return false;
        }
        let changed = self.client.pending.creates.change(attr.ino, &new);
        if changed {
            let now = self.client.session.server_time();
            self.client.metadata.change_deferred(attr.ino, |attr| {
                attr.mode = new.mode.unwrap_or(attr.mode);
                attr.uid = new.uid.unwrap_or(attr.uid);
                attr.gid = new.gid.unwrap_or(attr.gid);
                attr.ctime = now;
            });
        }
        changed
    }

    /// Changes a delegated inode locally and sends the change. Returns true if it is in flight, and
    /// false if nothing was done and the caller must make a synchronous request.
    ///
    /// Errors: those of waiting for an unreachable server.
    async fn change_early(&self, creds: &Credentials, ino: Ino, set: &SetAttr) -> Result<bool> {
        let change = |attr: &Attr, _: Option<&Xattrs>| {
            let times = set.atime.is_some() || set.mtime.is_some();
            // Clearing set-ID bits needs write permission, and a symbolic link has no mode.
            let needs_owner = times || set.drop_suid;
            let may = may_change(creds, attr, set)
                && !self.may_exceed_quota(attr, set)
                && (!needs_owner || creds.owns(attr))
                && (set.mode.is_none() || attr.kind != Kind::Symlink);
            may.then_some(AttrChange { set: *set, xattrs: None })
        };
        let set = Some(convert::set_attr_to(set));
        let request = |at| v1::SetAttrReq { ino: ino.0, set, at: Some(at), ..Default::default() };
        self.change_attr_early(creds, ino, change, request).await
    }

    /// Whether the change moves the inode to a user or group that may have a quota.
    fn may_exceed_quota(&self, attr: &Attr, set: &SetAttr) -> bool {
        (set.uid.unwrap_or(attr.uid), set.gid.unwrap_or(attr.gid)) != (attr.uid, attr.gid)
            && self.client.metadata.has_owner_quotas.load(SeqCst)
    }

    pub(super) async fn set_at_server(
        &self,
        creds: &Credentials,
        ino: Ino,
        fh: Option<u64>,
        set: &SetAttr,
        guard: Option<Guard>,
    ) -> Result<Attr> {
        let request = v1::SetAttrReq {
            ino: ino.0,
            set: Some(convert::set_attr_to(set)),
            opened: fh.is_some() && set.size.is_some(),
            ..Default::default()
        };
        self.client.set_attr(creds, request, guard).await
    }

    /// Checks a permission (access(2)). `mask`: R_OK 4, W_OK 2, X_OK 1. Errors: `AccessDenied`;
    /// `ReadOnly` for writing on a read-only mount.
    pub async fn access(&self, creds: &Credentials, ino: Ino, mask: u32) -> Result<()> {
        if mask & access::WRITE != 0 {
            self.writable()?;
        }
        let attr = self.client.attr(ino).await?;
        let permitted = match self.permits(creds, &attr, mask) {
            Some(permitted) => permitted,
            None => {
                let all = self.client.xattrs(ino).await?;
                access::permits(creds, &attr, acl_among(&all)?.as_ref(), mask)
            }
        };
        match permitted {
            // Each lookup checks this. Cached names lead to nothing that can be opened.
            true if attr.kind == Kind::Directory && mask & access::READ == 0 => Ok(()),
            true => self.check_history(creds, ino, mask).await,
            false => Err(FsError::new(Code::AccessDenied, format!("no permission on inode {ino}"))),
        }
    }

    /// Checks a permission from the cache. `None` if an uncached ACL may apply.
    pub(super) fn permits(&self, creds: &Credentials, attr: &Attr, mask: u32) -> Option<bool> {
        permissions::permits(&self.client.metadata, creds, attr, mask)
    }
}

/// Whether the caller may change mode and owner without side effects, that is, without set-ID bits
/// or an ACL.
fn may_change_without_side_effects(creds: &Credentials, attr: &Attr, new: &SetAttr) -> bool {
    !attr.has_xattrs && may_change(creds, attr, new)
}

/// Whether the caller may change mode and owner, and no set-ID bit is involved.
fn may_change(creds: &Credentials, attr: &Attr, new: &SetAttr) -> bool {
    let plain = [Some(attr.mode), new.mode].into_iter().flatten().all(|mode| mode & SET_ID == 0);
    let owner = new.uid.is_none_or(|uid| access::may_set_owner(creds, attr, uid));
    let group = new.gid.is_none_or(|gid| access::may_set_group(creds, attr, gid));
    let mode = new.mode.is_none() || creds.owns(attr);
    plain && owner && group && mode
}

/// The change without mode and owner, if those are the present ones; none if they would change.
fn only_times(attr: &Attr, set: &SetAttr) -> Option<SetAttr> {
    let same_mode = set.mode.is_none_or(|mode| mode == attr.mode && mode & SET_ID == 0);
    let same_owner = set.uid.is_none_or(|uid| uid == attr.uid);
    let same_group = set.gid.is_none_or(|gid| gid == attr.gid);
    let keeps_bits = !set.drop_suid || attr.mode & SET_ID == 0;
    let times = SetAttr { atime: set.atime, mtime: set.mtime, ..SetAttr::default() };
    (same_mode && same_owner && same_group && keeps_bits).then_some(times)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::attr::{Kind, SetTime};
    use dfs_core::time::Timestamp;

    #[test]
    fn only_changes_without_side_effects_are_plain() {
        let mut file = crate::metadata::plain_attr(Ino(9), Kind::File);
        (file.uid, file.gid, file.mode) = (5, 6, 0o640);
        let (owner, other) = (Credentials::new(5, 6, vec![7]), Credentials::new(8, 6, vec![7]));
        let mode = |mode| SetAttr { mode: Some(mode), ..SetAttr::default() };
        let to = |uid, gid| SetAttr { uid, gid, ..SetAttr::default() };
        for (new, by_owner) in [
            (mode(0o777), true),
            (mode(0o4755), false),
            (to(Some(5), Some(6)), true),
            (to(None, Some(7)), true),
            (to(None, Some(8)), false),
            (to(Some(8), None), false),
        ] {
            assert_eq!(may_change_without_side_effects(&owner, &file, &new), by_owner, "{new:?}");
            assert!(!may_change_without_side_effects(&other, &file, &new), "{new:?} by another");
            let set_id = new.mode == Some(0o4755);
            assert_eq!(
                may_change_without_side_effects(&Credentials::root(), &file, &new),
                !set_id,
                "{new:?} by root"
            );
        }
        let with_bits = Attr { mode: 0o2755, ..file.clone() };
        assert!(!may_change_without_side_effects(
            &Credentials::root(),
            &with_bits,
            &to(Some(8), None)
        ));
        let with_list = Attr { has_xattrs: true, ..file };
        assert!(!may_change_without_side_effects(&Credentials::root(), &with_list, &mode(0o600)));
    }

    #[test]
    fn only_times_wait_for_the_next_commit() {
        let mut file = crate::metadata::plain_attr(Ino(9), Kind::File);
        (file.uid, file.gid, file.mode) = (5, 6, 0o640);
        let set = SetAttr::default;
        let mtime = Some(SetTime::To(Timestamp::default()));
        let touch = SetAttr { mtime, ..set() };
        assert_eq!(only_times(&file, &touch), Some(touch));
        let same = SetAttr { mode: Some(0o640), uid: Some(5), drop_suid: true, ..touch };
        assert_eq!(only_times(&file, &same), Some(touch), "what stays the same needs no call");
        for change in [
            SetAttr { mode: Some(0o600), ..touch },
            SetAttr { uid: Some(7), ..touch },
            SetAttr { gid: Some(7), ..touch },
        ] {
            assert_eq!(only_times(&file, &change), None, "{change:?}");
        }
        file.mode = 0o4755;
        let mode = SetAttr { mode: Some(0o4755), ..set() };
        assert_eq!(only_times(&file, &mode), None, "writes not saved yet would drop the bit");
        assert_eq!(only_times(&file, &SetAttr { uid: Some(5), drop_suid: true, ..set() }), None);
    }
}
