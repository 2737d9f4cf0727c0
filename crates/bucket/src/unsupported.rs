//! Replaces `s3` in a build without that feature.

use crate::Backend;
use dfs_core::{Code, FsError, Result};
use std::sync::Arc;

pub(crate) fn connect(_: &str) -> Result<Arc<dyn Backend>> {
    let text = "this program was built without S3 support: build it with the default features";
    Err(FsError::new(Code::NotSupported, text))
}

pub(crate) fn compress(_: &[u8], _: usize, _: &mut Vec<u8>) -> bool {
    false
}

pub(crate) fn decompress(_: &[u8], _: usize) -> Option<Vec<u8>> {
    None
}
