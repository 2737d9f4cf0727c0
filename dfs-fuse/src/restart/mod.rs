//! Mounts that outlive their daemon (`docs/internals/design/restart.md`).
//!
//! The process that mount(8) starts becomes the `keeper`. It holds the kernel's connection and the
//! handover table, and passes them over a `link` to each `daemon` that it starts. `kernel` resumes the
//! connection, and `upgrade` replaces the daemon's program.

mod daemon;
mod keeper;
mod kernel;
mod link;
mod upgrade;

use crate::command::cli::MountArgs;
use crate::exit::{Failure, Result};
use crate::lifecycle::daemonize::{self, Side};
use crate::lifecycle::plan::Plan;
use std::ffi::OsString;
use std::path::Path;

/// Mounts with the option `restart`. Returns as [`daemon::mount`](crate::daemon::mount) does.
pub fn mount(args: MountArgs) -> Result<()> {
    if args.options.write_back {
        return Err(Failure::usage(
            "option 'restart' excludes 'write_back=on', whose data a crash would lose",
        ));
    }
    let Some((plan, lock)) = Plan::check(args)? else { return Ok(()) };
    match daemonize::split(plan.args.foreground)? {
        Side::Caller(result) => result,
        Side::Daemon(mut reporter) => keeper::run(&plan, &lock, &mut reporter)
            .inspect_err(|failure| crate::daemon::report_failure(failure, &mut reporter)),
    }
}

/// Executes a command line of `--upgrade` or of a keeper. `None` for any other.
pub fn command(arguments: &[OsString]) -> Option<Result<()>> {
    let [_, first, rest @ ..] = arguments else { return None };
    Some(match (first.to_str()?, rest) {
        (link::SERVE, _) => daemon::run(),
        (link::PRINT_FORMAT, []) => {
            println!("{}", link::FORMAT);
            Ok(())
        }
        ("--upgrade", [mountpoint]) => upgrade::request(mountpoint.as_ref(), None),
        ("--upgrade", [mountpoint, program]) => {
            upgrade::request(mountpoint.as_ref(), Some(Path::new(program)))
        }
        ("--upgrade", _) => {
            Err(Failure::usage("give a mount point: dfs-fuse --upgrade MOUNTPOINT [PROGRAM]"))
        }
        _ => return None,
    })
}
