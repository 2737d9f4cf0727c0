//! Reads and writes in strict mode, for clients that have no tokens (PROTOCOL 4.4).
//!
//! Each call holds a lease on its byte range in an ephemeral session, so that unsaved data is
//! committed first, even that of the same mount.

use super::{Paths, Piece};
use crate::nameserver::Caller;
use crate::nameserver::data::content::ContentRequest;
use crate::nameserver::data::write::RangeWrite;
use crate::nameserver::locks::request::LeaseRequest;
use crate::nameserver::mutation::Applied;
use crate::nameserver::session::ephemeral::EphemeralSession;
use bytes::Bytes;
use dfs_core::extent::{Source, plan};
use dfs_core::grant::Mode;
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Ino, Result};

/// Maximum number of bytes in one call.
const LEN_MAX: u64 = 4 << 20;

impl Paths {
    /// Reads a range atomically with respect to writes; short only at the end of the file. Errors:
    /// `Invalid` if the range is too long, `Busy` if a writer keeps the lease.
    pub async fn read_range(&self, caller: &Caller, ino: Ino, range: Range) -> Result<Vec<u8>> {
        check_len(range.len())?;
        let session = self.session_of(caller, ino).await?;
        // The lease ends with the session.
        self.server
            .leases
            .acquire_for(&session, LeaseRequest::for_range(ino, Mode::Read, range))
            .await?;
        let (mut extents, mut rest) = (Vec::new(), range);
        let size = loop {
            let wanted = ContentRequest { have_ver: 0, data_max: 0, range: rest, opened: true };
            let found = session.retry(|caller| async move {
                self.server.files.content(&caller, ino, wanted).await
            });
            let found = found.await?;
            let missing = || FsError::new(Code::Io, "the reply has no extents");
            let content = found.content.ok_or_else(missing)?;
            extents.extend(content.extents);
            match extents.last() {
                Some(last) if content.more => rest.start = last.range.end,
                _ => break found.attr.size,
            }
        };
        let mut bytes = Vec::new();
        for extent in plan(&extents, range.intersect(Range::new(0, size))) {
            match extent.source {
                Source::Hole => bytes.resize(bytes.len() + extent.range.len() as usize, 0),
                Source::Inline(data) => bytes.extend_from_slice(&data),
                Source::Object(name, off) => {
                    for piece in self.part_of_object(name, off, extent.range.len()).await? {
                        if let Piece::Data(data, _) = piece {
                            bytes.extend_from_slice(&data);
                        }
                    }
                }
            }
        }
        Ok(bytes)
    }

    /// Writes at an offset, or appends. The caller's own cache is invalidated on request.
    /// Errors: those of [`read_range`](Paths::read_range), `NoSpace`, `FileTooBig`.
    pub async fn write_range(
        &self,
        caller: Caller,
        ino: Ino,
        at: Option<u64>,
        (data, invalidate_caller): (Bytes, bool),
    ) -> Result<Applied> {
        check_len(data.len() as u64)?;
        let session = self.session_of(&caller, ino).await?;
        let write = RangeWrite { ino, at, data, invalidate_caller };
        self.server.writer.write_range(caller, session, write).await
    }

    async fn session_of(&self, caller: &Caller, ino: Ino) -> Result<EphemeralSession> {
        self.server.access.check_scope_undelegated(caller, ino).await?;
        let name = self.server.description(caller.sid);
        EphemeralSession::open_unsquashed(&self.server, caller.who.clone(), &name)
    }
}

fn check_len(len: u64) -> Result<()> {
    match len <= LEN_MAX {
        true => Ok(()),
        false => Err(FsError::new(Code::Invalid, format!("{len} bytes are more than {LEN_MAX}"))),
    }
}
