//! The options for a bucket.

use crate::maintenance::bucket::Source;
use crate::storage::objects::BucketLimits;
use clap::Args;
use dfs_bucket::{GenerationId, Location};
use std::path::{Path, PathBuf};

const CACHE_DEFAULT: u64 = 10 << 30;
/// A few objects must fit.
const SIZE_MIN: u64 = 16 << 20;

/// The bucket of a server.
#[derive(Clone, Debug)]
pub struct BucketOptions {
    pub(crate) location: Location,
    pub(crate) key_file: Option<PathBuf>,
    /// The key that `key_file` replaces, unless that has happened.
    pub(crate) old_key_file: Option<PathBuf>,
    pub(crate) limits: BucketLimits,
    /// The term of the owner that this server may replace.
    pub(crate) adopt: Option<u64>,
}

#[derive(Args)]
pub(super) struct BucketArguments {
    /// Keep file data and a copy of the metadata in s3://NAME/PREFIX; uses the AWS_* variables
    #[arg(long, value_name = "URL", conflicts_with_all = ["restore", "verify"])]
    bucket: Option<String>,
    /// Encrypt everything in the bucket with the key in this file
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Replace this key of the bucket with the one in --key-file
    #[arg(long, value_name = "FILE", requires_all = ["bucket", "key_file"])]
    old_key_file: Option<PathBuf>,
    /// Cache this much file data of the bucket in the data directory [default: 10G]
    #[arg(long, value_name = "SIZE", requires = "bucket")]
    cache_size: Option<String>,
    /// Refuse file data beyond this size in the bucket [default: no limit]
    #[arg(long, value_name = "SIZE", requires = "bucket")]
    bucket_capacity: Option<String>,
    /// Take the bucket over from the server with this number, which a restore or the log names
    #[arg(long, value_name = "N", requires = "bucket")]
    adopt: Option<u64>,
    /// Set by `--generation` of `dfs restore` and `dfs backup --verify`.
    #[arg(long, hide = true)]
    generation: Option<GenerationId>,
}

impl BucketArguments {
    /// The bucket that a backup argument names; `None` for a local directory.
    pub(super) fn source(&mut self, backup: &Path) -> Result<Option<Source>, String> {
        let (key_file, generation) = (self.key_file.take(), self.generation.take());
        match Location::of_path(backup).transpose()? {
            Some(location) => Ok(Some(Source { location, key_file, generation })),
            None if key_file.is_none() && generation.is_none() => Ok(None),
            None => Err("--key-file is for a bucket: a local backup is not encrypted".into()),
        }
    }

    pub(super) fn into_options(self) -> Result<Option<BucketOptions>, String> {
        if self.generation.is_some() {
            return Err("--generation requires --restore or --verify".into());
        }
        let Some(url) = self.bucket else {
            let text = "--key-file requires --bucket: the data directory is not encrypted";
            return self.key_file.map_or(Ok(None), |_| Err(text.into()));
        };
        let limits = BucketLimits {
            cache: size("--cache-size", self.cache_size)?.unwrap_or(CACHE_DEFAULT),
            capacity: size("--bucket-capacity", self.bucket_capacity)?,
        };
        let BucketArguments { key_file, old_key_file, adopt, .. } = self;
        Ok(Some(BucketOptions { location: url.parse()?, key_file, old_key_file, limits, adopt }))
    }
}

fn size(flag: &str, value: Option<String>) -> Result<Option<u64>, String> {
    let Some(value) = value else { return Ok(None) };
    let bytes = dfs_core::size::parse(&value).filter(|bytes| *bytes >= SIZE_MIN);
    bytes.map(Some).ok_or_else(|| format!("{flag} is a size of at least 16M, not '{value}'"))
}
