//! The checked arguments of a mount.

use crate::cache::location::{self, CacheLocation};
use crate::cache::registry::{CacheLock, TAKE_OVER};
use crate::command::cli::MountArgs;
use crate::exit::{Failure, Result};
use crate::mount::{mounting, personal};
use std::path::PathBuf;

/// What is mounted where, with which cache.
pub(crate) struct Plan {
    pub(crate) args: MountArgs,
    /// The canonical path.
    pub(crate) mountpoint: PathBuf,
    pub(crate) location: CacheLocation,
}

impl Plan {
    /// Checks the arguments and locks the cache. `None` if there is nothing to do.
    pub(crate) fn check(args: MountArgs) -> Result<Option<(Plan, CacheLock)>> {
        if args.options.events && args.options.read_only {
            return Err(Failure::usage(
                "option 'events' needs a writable mount; a read-only bind mount of it gets them too",
            ));
        }
        if let Some(Err(errno)) = args.options.events.then(crate::events::check_support) {
            return Err(Failure::mount(format!(
                "option 'events' needs the system call openat2 of Linux 5.6, which fails: {errno}"
            )));
        }
        personal::person(&args)?;
        let mountpoint = mounting::prepare(&args.mountpoint)?;
        match mounting::refuse_twice(&args.source, &mountpoint) {
            // `mount -a` does not recognize this mount, because the table spells its source otherwise.
            Err(_) if args.options.oracle.is_some() && !args.foreground => return Ok(None),
            checked => checked?,
        }
        if args.fake {
            return Ok(None);
        }
        let location = location::choose(&args, &mountpoint)?;
        let lock = CacheLock::take(&location.cache, TAKE_OVER)?;
        Ok(Some((Plan { args, mountpoint, location }, lock)))
    }
}
