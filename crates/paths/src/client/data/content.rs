//! Downloads one version of a file, whole or as the blocks that local files lack.

use super::Transfers;
use super::patch::Patch;
use super::stream::Stream;
use crate::client::{Entry, Piece};
use crate::failure::{Context, Failure, Result};
use crate::path::TreePath;
use dfs_core::FsError;
use std::fs::File;

/// A download of one consistent version of a file.
pub struct Content {
    /// The attributes of that version.
    pub entry: Entry,
    source: Source,
    path: TreePath,
}

enum Source {
    Whole(Box<Stream>),
    Patched(Box<Patch>),
}

impl Transfers {
    /// Starts downloading a file.
    pub async fn fetch(&self, path: &TreePath) -> Result<Content> {
        self.content(path).await.about(path)
    }

    /// Like [`Transfers::fetch`], but returns the server's error.
    pub async fn content(&self, path: &TreePath) -> dfs_core::Result<Content> {
        let (entry, stream) = Stream::whole(self, path).await?;
        Ok(Content { entry, source: Source::Whole(stream.into()), path: path.clone() })
    }

    /// Like [`Transfers::content`], but reuses the blocks that the local files `bases` have. A
    /// piece fails with `StaleVersion` if the server's file no longer has its data.
    pub async fn content_like(
        &self,
        path: &TreePath,
        bases: Vec<File>,
    ) -> dfs_core::Result<Content> {
        let Some((entry, patch)) = Box::pin(Patch::plan(self, path, bases)).await? else {
            return self.content(path).await;
        };
        Ok(Content { entry, source: Source::Patched(patch.into()), path: path.clone() })
    }
}

impl Content {
    /// Returns the next piece after verifying its checksum. Repeats [`Piece::End`] at the end.
    pub async fn next(&mut self) -> Result<Piece> {
        self.piece().await.map_err(|error| self.failure(&error))
    }

    /// The message for an error of this download.
    pub fn failure(&self, error: &FsError) -> Failure {
        Failure::of_server(&self.path, error)
    }

    /// Like [`Content::next`], but returns the server's error.
    pub async fn piece(&mut self) -> dfs_core::Result<Piece> {
        match &mut self.source {
            Source::Whole(stream) => stream.piece().await,
            Source::Patched(patch) => patch.piece().await,
        }
    }
}
