//! The `Meta` service: the namespace and attributes.

use super::{Answer, Services, attr_of, mark, mark_of, xattr_to};
use crate::api::wait_stopped;
use crate::nameserver::events;
use crate::nameserver::mutation::{Applied, Mutation};
use crate::nameserver::op;
use crate::nameserver::replies::stopping;
use crate::storage::metadata::Dentry;
use dfs_core::attr::NewMode;
use dfs_core::limits::{PATH_COMPONENTS, READDIR_PAGE};
use dfs_core::name::Name;
use dfs_core::planted::{Fault, planted};
use dfs_core::{Fence, Result};
use dfs_proto::call::{Reply, Request as _};
use dfs_proto::convert::{attr_to, ino_from, kind_from, kind_to, set_attr_from, time_from};
use dfs_proto::v1::meta_server::Meta;
use dfs_proto::v1::*;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

fn entry_rep(applied: &Applied) -> EntryRep {
    let (attr, dir) = (attr_of(&applied.outcome.object), attr_of(&applied.outcome.dir));
    EntryRep { fail: None, mark: Some(mark_of(applied)), attr, dir, roomy: false }
}

fn remove_rep(applied: &Applied) -> RemoveRep {
    let EntryRep { mark, attr, dir, .. } = entry_rep(applied);
    RemoveRep { fail: None, mark, attr, dir }
}

fn attr_rep(applied: &Applied) -> AttrRep {
    let (mark, attr) = (Some(mark_of(applied)), attr_of(&applied.outcome.object));
    AttrRep { fail: None, mark, attr, roomy: false }
}

/// The time of a change that the client has already applied locally.
fn local_time(at: Option<Timestamp>) -> Result<Option<dfs_core::time::Timestamp>> {
    at.map(|at| time_from(Some(at))).transpose()
}

fn with_open_inodes(op: impl op::Op + 'static, open: Vec<u64>) -> Mutation {
    Mutation { open: open.into_iter().map(ino_from).collect(), ..Mutation::new(op) }
}

/// Restricts `op` to the inode `ino` under `name` in `dir`, unless `ino` is 0.
fn with_expected_inode<O>(op: O, dir: u64, name: &[u8], ino: u64) -> Result<op::ExpectedInode<O>> {
    let ino = (ino != 0).then(|| ino_from(ino));
    Ok(op::ExpectedInode { op, dir: ino_from(dir), name: Name::new(name)?, ino })
}

impl Services {
    async fn set_attr(&self, req: SetAttrReq) -> Result<AttrRep> {
        let caller = self.caller(&req);
        let (ino, opened) = (ino_from(req.ino), req.opened);
        let mut set = set_attr_from(req.set)?;
        let applied = match set.size.take() {
            Some(size) => {
                let truncate = op::Truncate { ino, size, set, opened };
                Box::pin(self.server.writer.truncate(caller, truncate)).await?
            }
            None => {
                self.server.leases.publish_size(&caller, ino).await;
                let mutation =
                    Mutation::new(op::SetAttributes { ino, set, opened, at: local_time(req.at)? });
                self.server.mutator.mutate(caller, mutation).await?
            }
        };
        Ok(attr_rep(&applied))
    }

    async fn create_file(&self, req: CreateReq) -> Result<CreateRep> {
        let caller = self.caller(&req);
        let (dir, mode) = (ino_from(req.dir), NewMode { mode: req.mode, umask: req.umask });
        let mutation = if req.unnamed {
            Mutation::new(op::CreateUnnamed { dir, mode })
        } else {
            let (name, exclusive) = (Name::new(&req.name)?, req.exclusive);
            let create = op::Create { dir, name, mode, exclusive };
            Mutation { is_exclusive: exclusive, ..Mutation::new(create) }
        };
        let applied = self.server.mutator.mutate(caller.clone(), mutation).await?;
        let outcome = &applied.outcome;
        let is_first = !applied.again || planted(Fault::NewFileRefused);
        let grant = match &outcome.object {
            // On a retry, other clients may already know the file, so no lease is granted.
            Some(new) if req.lease && outcome.created && is_first => {
                self.server.leases.lease_of_new(&caller, new.ino).await?
            }
            _ => None,
        };
        Ok(CreateRep {
            fail: None,
            mark: Some(mark_of(&applied)),
            attr: attr_of(&outcome.object),
            dir: attr_of(&outcome.dir),
            grant,
            created: outcome.created,
            roomy: self.server.mutator.has_ample_space(),
        })
    }

    async fn make_directory(&self, req: MkdirReq) -> Result<EntryRep> {
        let caller = self.caller(&req);
        let drawn = (req.ino != 0).then(|| (ino_from(req.ino), Fence(req.fence)));
        let made = drawn.map(|(ino, _)| time_from(req.at).map(|at| (ino, at))).transpose()?;
        let mode = NewMode { mode: req.mode, umask: req.umask };
        let mkdir = op::Mkdir { dir: ino_from(req.dir), name: Name::new(&req.name)?, mode, made };
        let mutation = Mutation { drawn, is_unfinished: req.is_unfinished, ..Mutation::new(mkdir) };
        let applied = self.server.mutator.mutate(caller, mutation).await?;
        Ok(EntryRep { roomy: self.server.mutator.has_ample_space(), ..entry_rep(&applied) })
    }

    async fn make_symlink(&self, req: SymlinkReq) -> Result<EntryRep> {
        let (name, target) = (Name::new(&req.name)?, req.target.to_vec());
        let link = op::Symlink { dir: ino_from(req.dir), name, target };
        let mutation = if req.ino == 0 {
            Mutation::new(link)
        } else {
            let (ino, at) = (ino_from(req.ino), time_from(req.at)?);
            let drawn = Some((ino, Fence(req.fence)));
            Mutation { drawn, ..Mutation::new(op::MakeSymlink { link, ino, at }) }
        };
        let applied = self.server.mutator.mutate(self.caller(&req), mutation).await?;
        Ok(EntryRep { roomy: self.server.mutator.has_ample_space(), ..entry_rep(&applied) })
    }

    async fn page(&self, req: &ReadDirReq, cookie: u64) -> Result<ReadDirRep> {
        let (caller, dir) = (self.caller(req), ino_from(req.dir));
        let reader = &self.server.reader;
        let (page, promised) = match req.prefetch {
            true => reader.list_undelegated(&caller, dir, cookie, READDIR_PAGE, req.want_attrs)?,
            false => reader.list(&caller, dir, cookie, READDIR_PAGE, req.want_attrs).await?,
        };
        let entry = |(dentry, attr): (Dentry, _)| DirEntry {
            name: dentry.name.as_bytes().to_vec().into(),
            ino: dentry.ino.0,
            kind: kind_to(dentry.kind).into(),
            cookie: dentry.cookie,
            attr: attr_of(&attr),
        };
        Ok(ReadDirRep {
            fail: None,
            mark: Some(mark(promised)),
            end: page.end,
            dir: Some(attr_to(&page.dir)),
            entries: page.entries.into_iter().map(entry).collect(),
        })
    }
}

#[tonic::async_trait]
impl Meta for Services {
    async fn lookup(&self, req: Request<LookupReq>) -> Answer<EntryRep> {
        self.serve("lookup", req, |req| async move {
            let name = Name::new(&req.name)?;
            let (attr, promised) =
                self.server.reader.lookup(&self.caller(&req), ino_from(req.dir), &name).await?;
            let (mark, attr) = (Some(mark(promised)), attr_of(&attr));
            Ok(EntryRep { mark, attr, ..EntryRep::default() })
        })
        .await
    }

    async fn lookup_path(&self, req: Request<LookupPathReq>) -> Answer<EntryRep> {
        self.serve("lookup_path", req, |req| async move {
            if req.components.len() > PATH_COMPONENTS {
                fail!(NameTooLong, "too many path components: {}", req.components.len());
            }
            let path = req.components.iter().map(|c| Name::new(c)).collect::<Result<Vec<_>>>()?;
            let (caller, dir) = (self.caller(&req), ino_from(req.dir));
            let attr = self.server.reader.lookup_path(&caller, dir, &path).await?;
            Ok(EntryRep { attr: attr_of(&attr), ..EntryRep::default() })
        })
        .await
    }

    async fn get_attr(&self, req: Request<GetAttrReq>) -> Answer<AttrRep> {
        self.serve("getattr", req, |req| async move {
            let (caller, ino) = (self.caller(&req), ino_from(req.ino));
            self.server.leases.publish_size(&caller, ino).await;
            let (attr, promised) = self.server.reader.attributes(&caller, ino).await?;
            let (mark, attr) = (Some(mark(promised)), Some(attr_to(&attr)));
            Ok(AttrRep { mark, attr, ..AttrRep::default() })
        })
        .await
    }

    async fn set_attr(&self, req: Request<SetAttrReq>) -> Answer<AttrRep> {
        self.serve("setattr", req, |req| Services::set_attr(self, req)).await
    }

    type ReadDirStream = ReceiverStream<Result<ReadDirRep, Status>>;

    async fn read_dir(&self, req: Request<ReadDirReq>) -> Answer<Self::ReadDirStream> {
        let req = req.into_inner();
        self.count("readdir", req.identity().0);
        let (tx, rx) = tokio::sync::mpsc::channel(2);
        let services = self.clone();
        // Ends with the listing or when the client disconnects.
        dfs_threads::spawn(async move {
            let mut cookie = req.cookie;
            loop {
                let page = services.page(&req, cookie).await.unwrap_or_else(|error| {
                    super::log_refusal("readdir", req.identity().0, &error);
                    ReadDirRep::refuse(&error)
                });
                let last = page.end || page.fail.is_some();
                cookie = page.entries.last().map_or(cookie, |entry| entry.cookie);
                if tx.send(Ok(page)).await.is_err() || last {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    async fn create(&self, req: Request<CreateReq>) -> Answer<CreateRep> {
        self.serve("create", req, |req| self.create_file(req)).await
    }

    async fn mkdir(&self, req: Request<MkdirReq>) -> Answer<EntryRep> {
        self.serve("mkdir", req, |req| Services::make_directory(self, req)).await
    }

    async fn mknod(&self, req: Request<MknodReq>) -> Answer<EntryRep> {
        self.serve("mknod", req, |req| async move {
            let mknod = op::Mknod {
                dir: ino_from(req.dir),
                name: Name::new(&req.name)?,
                mode: NewMode { mode: req.mode, umask: req.umask },
                kind: kind_from(req.kind)?,
                rdev: req.rdev,
            };
            let mutation = Mutation::new(mknod);
            Ok(entry_rep(&self.server.mutator.mutate(self.caller(&req), mutation).await?))
        })
        .await
    }

    async fn symlink(&self, req: Request<SymlinkReq>) -> Answer<EntryRep> {
        self.serve("symlink", req, |req| self.make_symlink(req)).await
    }

    async fn link(&self, req: Request<LinkReq>) -> Answer<EntryRep> {
        self.serve("link", req, |req| async move {
            let name = Name::new(&req.name)?;
            let at = local_time(req.at)?;
            let link = op::Link { ino: ino_from(req.ino), dir: ino_from(req.dir), name, at };
            let mutation = match req.unnamed {
                true => Mutation::new(op::LinkUnnamed(link)),
                false => Mutation::new(link),
            };
            Ok(entry_rep(&self.server.mutator.mutate(self.caller(&req), mutation).await?))
        })
        .await
    }

    async fn unlink(&self, req: Request<UnlinkReq>) -> Answer<RemoveRep> {
        self.serve("unlink", req, |req| async move {
            let at = local_time(req.at)?;
            let unlink = op::Unlink { dir: ino_from(req.dir), name: Name::new(&req.name)?, at };
            let unlink = with_expected_inode(unlink, req.dir, &req.name, req.expected_ino)?;
            let mutation = with_open_inodes(unlink, req.open.clone());
            Ok(remove_rep(&self.server.mutator.mutate(self.caller(&req), mutation).await?))
        })
        .await
    }

    async fn rmdir(&self, req: Request<RmdirReq>) -> Answer<RemoveRep> {
        self.serve("rmdir", req, |req| async move {
            let at = local_time(req.at)?;
            let rmdir = op::Rmdir { dir: ino_from(req.dir), name: Name::new(&req.name)?, at };
            let rmdir = with_expected_inode(rmdir, req.dir, &req.name, req.expected_ino)?;
            let mutation = Mutation::new(rmdir);
            Ok(remove_rep(&self.server.mutator.mutate(self.caller(&req), mutation).await?))
        })
        .await
    }

    async fn rename(&self, req: Request<RenameReq>) -> Answer<RenameRep> {
        self.serve("rename", req, |req| async move {
            let rename = op::Rename {
                from_dir: ino_from(req.from_dir),
                from_name: Name::new(&req.from_name)?,
                to_dir: ino_from(req.to_dir),
                to_name: Name::new(&req.to_name)?,
                noreplace: req.noreplace,
                exchange: req.exchange,
                whiteout: req.whiteout,
                at: local_time(req.at)?,
            };
            let rename =
                with_expected_inode(rename, req.from_dir, &req.from_name, req.expected_ino)?;
            let mutation = with_open_inodes(rename, req.open.clone());
            let applied = self.server.mutator.mutate(self.caller(&req), mutation).await?;
            Ok(RenameRep {
                fail: None,
                mark: Some(mark_of(&applied)),
                moved: attr_of(&applied.outcome.object),
                replaced: attr_of(&applied.outcome.replaced),
                from_dir: attr_of(&applied.outcome.dir),
                to_dir: attr_of(&applied.outcome.to_dir),
            })
        })
        .await
    }

    async fn get_xattrs(&self, req: Request<GetXattrsReq>) -> Answer<XattrsRep> {
        self.serve("getxattrs", req, |req| async move {
            let caller = self.caller(&req);
            let ((attr, xattrs), promised) =
                self.server.reader.extended_attributes(&caller, ino_from(req.ino)).await?;
            Ok(XattrsRep {
                fail: None,
                mark: Some(mark(promised)),
                xattrs: xattrs.into_iter().map(xattr_to).collect(),
                attr: Some(attr_to(&attr)),
            })
        })
        .await
    }

    async fn set_xattr(&self, req: Request<SetXattrReq>) -> Answer<AttrRep> {
        self.serve("setxattr", req, |req| async move {
            let xattr = req.xattr.clone().unwrap_or_default();
            let mode = match XattrMode::try_from(req.mode) {
                Ok(XattrMode::Unspecified) => op::XattrMode::Any,
                Ok(XattrMode::Create) => op::XattrMode::Create,
                Ok(XattrMode::Replace) => op::XattrMode::Replace,
                Ok(XattrMode::Never) => op::XattrMode::Never,
                Err(_) => fail!(Invalid, "unknown xattr mode"),
            };
            let set = op::SetXattr {
                ino: ino_from(req.ino),
                name: xattr.name.to_vec(),
                value: xattr.value.to_vec(),
                mode,
            };
            let mutation = Mutation::new(op::Backdated { op: set, at: local_time(req.at)? });
            let applied = self.server.mutator.mutate(self.caller(&req), mutation).await?;
            Ok(AttrRep { roomy: self.server.mutator.has_ample_space(), ..attr_rep(&applied) })
        })
        .await
    }

    async fn remove_xattr(&self, req: Request<RemoveXattrReq>) -> Answer<AttrRep> {
        self.serve("removexattr", req, |req| async move {
            let remove = op::RemoveXattr { ino: ino_from(req.ino), name: req.name.to_vec() };
            let mutation = Mutation::new(op::Backdated { op: remove, at: local_time(req.at)? });
            Ok(attr_rep(&self.server.mutator.mutate(self.caller(&req), mutation).await?))
        })
        .await
    }

    async fn stat_fs(&self, req: Request<StatFsReq>) -> Answer<StatFsRep> {
        let req = req.into_inner();
        let caller = self.caller(&req);
        let ino = if req.ino == 0 { caller.who.reach.root } else { ino_from(req.ino) };
        self.answer(
            "statfs",
            req.identity(),
            self.server.statfs_for(&caller, ino, req.wanted_bytes),
        )
        .await
    }

    async fn get_events(&self, req: Request<GetEventsReq>) -> Answer<GetEventsRep> {
        self.serve("getevents", req, |req| async move {
            let from = events::Position { feed: req.feed, next: req.next };
            let mut stopped = self.stopped.clone();
            let (found, missed, to) = tokio::select! {
                biased;
                () = wait_stopped(&mut stopped) => return Err(stopping()),
                read = events::read(&self.server, self.caller(&req), from) => read?,
            };
            let encode = |notice| events::encode(notice, req.wants_closes);
            let events = found.into_iter().filter_map(encode).collect();
            Ok(GetEventsRep { fail: None, feed: to.feed, next: to.next, missed, events })
        })
        .await
    }

    async fn access(&self, req: Request<AccessReq>) -> Answer<AccessRep> {
        self.serve("access", req, |req| async move {
            let (caller, ino) = (self.caller(&req), ino_from(req.ino));
            self.server.reader.access_undelegated(&caller, ino, req.mask & 7).await?;
            self.server.access.demand_path_of_user(&caller, ino).await?;
            Ok(AccessRep::default())
        })
        .await
    }

    async fn flush(&self, req: Request<FlushReq>) -> Answer<FlushRep> {
        self.serve("flush", req, |req| async move {
            self.server.flush_for(&self.caller(&req)).await?;
            Ok(FlushRep::default())
        })
        .await
    }

    async fn delegate(&self, req: Request<DelegateReq>) -> Answer<DelegateRep> {
        self.serve("delegate", req, |req| async move {
            let wanted = req.inos.iter().copied().map(ino_from).collect();
            let (inos, as_of) = self.server.mutator.delegate(&self.caller(&req), wanted).await?;
            let inos = inos.into_iter().map(|ino| ino.0).collect();
            let has_owner_quotas = self.server.catalog.has_owner_quotas();
            Ok(DelegateRep { fail: None, as_of: as_of.0, inos, has_owner_quotas })
        })
        .await
    }
}
