//! `dfs-server list-files`, which `dfs backup --files` executes. It is not meant for users.

use crate::maintenance::bucket::{self, Source};
use crate::maintenance::listing::Listing;
use clap::Parser;
use dfs_bucket::{GenerationId, Location};
use dfs_core::{Code, FsError, Result};
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Parser)]
struct Arguments {
    #[arg(long)]
    backup: PathBuf,
    #[arg(long, default_value = "/")]
    path: PathBuf,
    #[arg(long)]
    json: bool,
    #[arg(long)]
    key_file: Option<PathBuf>,
    #[arg(long)]
    generation: Option<GenerationId>,
}

/// Lists the files of a backup if the arguments after the program name request that. The result
/// says whether its metadata is intact.
#[doc(hidden)]
pub fn list_files(args: &[OsString]) -> Option<Result<bool>> {
    (args.first()? == "list-files").then(|| {
        let invalid = |text: String| FsError::new(Code::Invalid, text);
        let Arguments { backup, path, json, key_file, generation } =
            Arguments::try_parse_from(args).map_err(|error| invalid(error.to_string()))?;
        let listing = Listing { path, as_json: json };
        match Location::of_path(&backup).transpose().map_err(invalid)? {
            Some(location) => bucket::list(&Source { location, key_file, generation }, &listing),
            None => listing.print_local(&backup),
        }
    })
}
