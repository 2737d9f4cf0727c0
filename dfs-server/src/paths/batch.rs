//! Reads many small files in one call.

use super::{Paths, Place, User};
use crate::nameserver::session::ephemeral::EphemeralSession;
use dfs_core::attr::Attr;
use dfs_core::limits::{BATCH_BYTES, INLINE_MAX};
use dfs_core::range::Range;
use dfs_core::{Code, FsError, Result};

impl Paths {
    /// The attributes of each place and, `with_data`, the data of one version. Errors of a place:
    /// those of [`fetch`](Paths::fetch); `FileTooBig` if it does not fit into the batch.
    pub async fn fetch_files(
        &self,
        user: &User,
        places: &[Place],
        with_data: bool,
    ) -> Result<Vec<Result<(Attr, Vec<u8>)>>> {
        let (session, mut room, mut files) = (self.session(user)?, BATCH_BYTES, Vec::new());
        for place in places {
            let file = match self.find(&session, place).await {
                Ok(attr) if with_data => self.small_file(&session, attr, room).await,
                found => found.map(|attr| (attr, Vec::new())),
            };
            room -= file.as_ref().map_or(0, |(_, data)| data.len() as u64);
            files.push(file);
            tokio::task::consume_budget().await;
        }
        Ok(files)
    }

    async fn small_file(
        &self,
        session: &EphemeralSession,
        attr: Attr,
        room: u64,
    ) -> Result<(Attr, Vec<u8>)> {
        let version = self.version(session, attr, |_| Range::new(0, INLINE_MAX)).await?;
        if version.attr.size > room.min(INLINE_MAX) {
            return Err(FsError::new(Code::FileTooBig, "the file is too large for the batch"));
        }
        let all = Range::new(0, version.attr.size);
        let data = Box::pin(self.server.objects.read_extents(&version.extents, all)).await?;
        Ok((version.attr.clone(), data))
    }
}
