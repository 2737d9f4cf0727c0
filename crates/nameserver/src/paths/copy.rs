//! Server-side copies, which share the stored data.

use super::{Paths, Place, User};
use crate::nameserver::mutation::Mutation;
use crate::nameserver::op::{CopyFile, CopyTo, Symlink};
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::attr::{Attr, Kind};
use dfs_core::{Code, FsError, Result};

/// Maximum attempts while another client concurrently creates or removes the target.
const TRIES: usize = 8;

impl Paths {
    /// Copies a file or a symbolic link, overwriting an existing file unless `noreplace`. Errors:
    /// `NotFound`, `AccessDenied`, `Exists`, `IsDirectory`, `NotSupported` for other kinds, `Busy`
    /// if a writer keeps the target's lease.
    pub async fn copy(
        &self,
        user: &User,
        from: &Place,
        to: &Place,
        noreplace: bool,
    ) -> Result<Attr> {
        let result = async {
            let session = self.session(user)?;
            for _ in 0..TRIES {
                match self.try_copy(&session, from, to, noreplace).await {
                    Err(error) if error.code == Code::Exists && !noreplace => {
                        let found = self.find(&session, to).await;
                        if found.is_ok_and(|found| found.kind != Kind::File) {
                            return Err(error);
                        }
                    }
                    copied => return copied,
                }
            }
            Err(FsError::new(Code::Busy, "the target keeps being created and removed"))
        };
        self.explain(user, &[from, to], result.await).await
    }

    async fn try_copy(
        &self,
        session: &EphemeralSession,
        from: &Place,
        to: &Place,
        noreplace: bool,
    ) -> Result<Attr> {
        let source = self.find(session, from).await?;
        let (dir, name, found) = self.entry(session, to).await?;
        let refuse = |code, text| Err(FsError::new(code, text));
        match (source.kind, found) {
            (Kind::File, None) => {
                let to = CopyTo::New(dir.ino, name);
                self.change(session, Mutation::new(CopyFile { src: source.ino, to })).await
            }
            (Kind::Symlink, None) => {
                let link = Symlink { dir: dir.ino, name, target: source.link_target };
                self.change(session, Mutation::new(link)).await
            }
            (Kind::Directory, _) => refuse(Code::IsDirectory, "the source is a directory"),
            (Kind::File, Some(found)) if found.kind == Kind::File && !noreplace => {
                let ino = found.ino;
                let copy = Mutation::new(CopyFile { src: source.ino, to: CopyTo::Old(ino) });
                let copied = session
                    .retry(|caller| {
                        self.server.writer.mutate_under_lease(caller, ino, copy.clone())
                    })
                    .await?;
                let nothing = || FsError::new(Code::Io, "the change returned no attributes");
                copied.outcome.object.ok_or_else(nothing)
            }
            (_, Some(found)) if found.kind == Kind::Directory => {
                refuse(Code::IsDirectory, "the target is a directory")
            }
            (_, Some(_)) => refuse(Code::Exists, "the target already exists"),
            _ => refuse(Code::NotSupported, "only files and symbolic links are copied"),
        }
    }
}
