//! The options that several commands share.

use clap::Args;

/// The lowest limit in bytes per second. The server ends an upload that pauses for 30 s.
const RATE_MIN: u64 = 10 << 10;

/// The output format of commands that print a table.
#[derive(Clone, Copy, Debug, Args)]
pub struct Table {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// The bandwidth option of a command.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct BandwidthArg {
    /// Limit file data to this many bytes per second in each direction, such as 500K or 2MB/s; 0: no limit
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub bwlimit: Option<u64>,
}

/// Parses the value of `--bwlimit`.
pub fn rate(typed: &str) -> Result<u64, String> {
    match dfs_paths::text::bytes(typed.strip_suffix("/s").unwrap_or(typed))? {
        1..RATE_MIN => Err("the lowest limit is 10K; a number without a unit is in bytes".into()),
        rate => Ok(rate),
    }
}
