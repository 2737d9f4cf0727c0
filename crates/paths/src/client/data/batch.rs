//! Calls that handle many small files in one round trip. An old server fails them with `TooOld`.

use super::Transfers;
use super::piece::{check, reply};
use crate::client::connection::{body, decode};
use crate::client::with_read_retries;
use crate::path::TreePath;
use bytes::Bytes;
use dfs_core::attr::Attr;
use dfs_core::sync::SyncedAttrs;
use dfs_core::{Code, FsError, Ino, Result};
use dfs_proto::blocks::{self, Digest};
use dfs_proto::call::Reply;
use dfs_proto::convert;
use dfs_proto::v1::{
    FetchFilesReq, FileDigestsReq, FileResult, FilesRep, SmallFile, StoreFilesReq,
};

/// A small file to create on the server.
pub struct NewFile {
    /// Its path.
    pub path: TreePath,
    /// Its mode and modification time.
    pub attrs: SyncedAttrs,
    /// Its data.
    pub data: Bytes,
}

/// For each file of a batch, its attributes and any data.
type Results = Vec<Result<(Attr, Bytes)>>;

impl Transfers {
    /// Looks up paths and, `with_data`, downloads them.
    pub async fn fetch_files(&self, paths: &[TreePath], with_data: bool) -> Result<Results> {
        let places = paths.iter().map(TreePath::place).collect();
        let request = FetchFilesReq { user: self.connection.user(), places, with_data };
        let files = with_read_retries(|| async {
            results(decode(self.service().fetch_files(request.clone()).await)?, paths.len())
        });
        let files = files.await?;
        self.pacers.down.pace(files.iter().flatten().map(|(_, data)| data.len()).sum()).await;
        Ok(files)
    }

    /// One digest for each file, unless it cannot be read or the server computes none.
    pub(crate) async fn file_digests(
        &self,
        files: &[Ino],
        of_layout: bool,
    ) -> Result<Vec<Option<Digest>>> {
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let file_ids = files.iter().map(|ino| ino.0).collect();
        let request = FileDigestsReq { user: self.connection.user(), file_ids, of_layout };
        let digests = with_read_retries(|| async {
            let mut replies = body(self.service().file_digests(request.clone()).await)?;
            let mut all = Vec::new();
            while all.len() < files.len() {
                let page = reply(&mut replies).await?.digests;
                let known = |digest: &Digest| Some(*digest).filter(|it| *it != blocks::UNREADABLE);
                all.extend(blocks::decode(&page)?.iter().map(known));
            }
            all.truncate(files.len());
            Ok(all)
        });
        match digests.await {
            Err(error) if error.code == Code::TooOld => Ok(vec![None; files.len()]),
            digests => digests,
        }
    }

    /// Creates files whose paths do not exist.
    pub async fn store_files(&self, files: Vec<NewFile>) -> Result<Results> {
        let (count, bytes) = (files.len(), files.iter().map(|file| file.data.len()).sum());
        self.pacers.up.pace(bytes).await;
        let files = files.into_iter().map(|NewFile { path, attrs, data }| SmallFile {
            place: Some(path.place()),
            mode: attrs.mode,
            mtime: Some(convert::time_to(attrs.mtime)),
            crc: crc32c::crc32c(&data),
            data,
        });
        let request = StoreFilesReq { user: self.connection.user(), files: files.collect() };
        results(decode(self.service().store_files(request).await)?, count)
    }
}

fn results(FilesRep { files, .. }: FilesRep, count: usize) -> Result<Results> {
    if files.len() != count {
        return Err(FsError::new(Code::Invalid, "the server sent a wrong number of results"));
    }
    let result = |file: FileResult| {
        let FileResult { attr, data, crc, .. } = file.into_result()?;
        check(&data, crc)?;
        Ok((convert::need_attr(attr)?, data))
    };
    Ok(files.into_iter().map(result).collect())
}
