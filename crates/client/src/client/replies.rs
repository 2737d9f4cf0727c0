//! Applies the replies that several operations share to the metadata cache.

use crate::client::{Client, change};
use crate::metadata::{Edit, Key, Listing, NameChange, RequestStamp, Target, Xattrs};
use crate::pending::queue::Guard;
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind};
use dfs_core::name::Name;
use dfs_core::{Ino, Result, Seq};
use dfs_proto::{convert, v1};
use std::sync::Arc;

impl Client {
    /// Processes the reply to a write in strict mode.
    pub(crate) fn wrote_in_strict_mode(&self, ino: Ino, is_durable: bool) {
        if !is_durable {
            self.pending.unflushed.add();
        }
        // The reply has no promise, or every later writer would have to invalidate this client.
        self.metadata.forget(&[Key::Attr(ino)]);
        self.open_hold(ino);
    }

    /// Caches a new name, its inode and its directory from the reply to a local change.
    pub(crate) fn named(
        &self,
        stamp: RequestStamp,
        mark: &v1::Mark,
        name: &Name,
        attr: Option<v1::Attr>,
        dir: Option<v1::Attr>,
    ) -> Result<Attr> {
        let (attr, dir) = (convert::need_attr(attr)?, convert::need_attr(dir)?);
        self.metadata.own_attr(stamp, mark, attr.clone());
        if attr.kind == Kind::Directory {
            self.pending.unflushed.add();
        }
        if mark.promised_dir && attr.kind == Kind::Directory && attr.dir_ver == 0 {
            // The new directory is still empty.
            let empty = Listing::new(0, Arc::default());
            self.metadata.store_listing(stamp, Seq(mark.as_of), attr.ino, empty);
            if mark.delegated_made {
                self.metadata.delegated(stamp, Seq(mark.as_of), attr.ino);
            }
        }
        let edit = Some(Edit::Added(name.clone(), attr.ino, attr.kind));
        let target = Some(Target::Present(attr.ino));
        self.metadata.own_name(stamp, mark, NameChange { dir, name, target, edit });
        Ok(attr)
    }

    /// Applies the reply to a removal to the cache. Returns the inode that lost the name.
    pub(crate) fn removed(
        &self,
        stamp: RequestStamp,
        name: &Name,
        reply: &v1::RemoveRep,
    ) -> Result<Attr> {
        self.pending.unflushed.add();
        let mark = reply.mark.unwrap_or_default();
        let (gone, dir) =
            (convert::need_attr(reply.attr.clone())?, convert::need_attr(reply.dir.clone())?);
        self.metadata.own_attr(stamp, &mark, gone.clone());
        let edit = Some(Edit::Removed(name.clone()));
        self.metadata.own_name(
            stamp,
            &mark,
            NameChange { dir, name, target: Some(Target::Absent), edit },
        );
        Ok(gone)
    }

    /// Drops an inode that lost its last name, unless it is open here. If the request did not
    /// report it as open (the name led elsewhere a moment before), it is held now; the server keeps
    /// an unlinked inode for another minute (PROTOCOL 3.6).
    pub(crate) fn keep_orphan(&self, gone: &Attr, reported_open: &[u64]) {
        if gone.nlink > 0 {
            return;
        }
        self.open_dirs.hold_if_open(gone.ino);
        match self.hooks() {
            Some(hooks) if !hooks.is_open(gone.ino) => hooks.removed(gone.ino),
            _ if !reported_open.contains(&gone.ino.0) => self.open_hold(gone.ino),
            _ => {}
        }
    }

    /// All extended attributes, from the cache if possible.
    pub(crate) async fn xattrs(&self, ino: Ino) -> Result<Arc<Xattrs>> {
        let attr = self.attr(ino).await?;
        if !attr.has_xattrs {
            return Ok(Arc::default());
        }
        if let Some(known) = self.metadata.xattrs(ino) {
            self.metrics.hits.inc();
            return Ok(known);
        }
        self.metrics.misses.inc();
        let stamp = self.metadata.stamp();
        let request = v1::GetXattrsReq { ino: ino.0, ..Default::default() };
        let reply = self.call(&Credentials::root(), request).await?;
        let pair = |x: v1::Xattr| (x.name.to_vec(), x.value.to_vec());
        let mut all: Xattrs = reply.xattrs.into_iter().map(pair).collect();
        all.sort_unstable();
        let (all, mark) = (Arc::new(all), reply.mark.unwrap_or_default());
        let attr = convert::need_attr(reply.attr)?;
        self.metadata.store_xattrs(stamp, &mark, attr, Arc::clone(&all));
        Ok(all)
    }

    /// Changes attributes on the server, and caches and returns the result.
    pub(crate) async fn set_attr(
        self: &Arc<Self>,
        creds: &Credentials,
        request: v1::SetAttrReq,
        guard: Option<Guard>,
    ) -> Result<Attr> {
        let (stamp, ino) = (self.metadata.stamp(), Ino(request.ino));
        let apply = move |client: &Client, reply: &v1::AttrRep| {
            let attr = convert::need_attr(reply.attr.clone())?;
            client.metadata.own_attr(stamp, &reply.mark.unwrap_or_default(), attr);
            Ok(())
        };
        let place = self.pending.queue.push_waiting_update(creds.uid, Some(ino)).guarded(guard);
        convert::need_attr(
            change::run(self, creds, vec![Key::Attr(ino)], request, place, apply).await?.attr,
        )
    }
}
