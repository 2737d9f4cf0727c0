//! Files without a name (`O_TMPFILE`). The server keeps one as it keeps an unlinked open file.

use super::{Entry, OpenFlags, Opened, Vfs};
use crate::client::Client;
use dfs_core::access::Credentials;
use dfs_core::attr::{MODE_MASK, NewMode};
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::{convert, v1};

impl Vfs {
    /// Creates a file without a name and opens it. It inherits from `dir` what a named file would.
    /// Unless `flags.exclusive` is set, [`link`](Vfs::link) can give it a name while it is open.
    ///
    /// Errors: those of [`create`](Vfs::create); `NotSupported` if the server is too old.
    pub async fn create_unnamed(
        &self,
        creds: &Credentials,
        dir: Ino,
        mode: NewMode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        self.writable()?;
        let strict = self.client.config.strict;
        let request = v1::CreateReq {
            dir: dir.0,
            mode: mode.mode & MODE_MASK,
            umask: mode.umask,
            lease: flags.write && !strict,
            unnamed: true,
            ..Default::default()
        };
        let stamp = self.client.metadata.stamp();
        let apply = move |client: &Client, reply: &v1::CreateRep| {
            let attr = convert::need_attr(reply.attr.clone())?;
            client.metadata.own_attr(stamp, &reply.mark.unwrap_or_default(), attr);
            Ok(())
        };
        let reply = match self.client.change(creds, Vec::new(), request, apply).await {
            // An older server sees only the empty name.
            Err(error) if error.code == Code::Invalid => {
                return Err(FsError::new(Code::NotSupported, "the server lacks O_TMPFILE"));
            }
            reply => reply?,
        };
        let attr = convert::need_attr(reply.attr)?;
        let opened = self.open_new(creds, &attr, reply.grant, flags).await;
        let opened = opened.inspect_err(|_| self.client.orphan_done(attr.ino))?;
        self.content.services.files.set_linkable(attr.ino, !flags.exclusive);
        Ok((self.client.entry(attr), opened))
    }
}
