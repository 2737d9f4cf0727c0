//! `dfs-fuse`: mounts a dfs file system; under the names `mount.fuse.dfs` and `umount.fuse.dfs` it
//! is what mount(8) and umount(8) call.

use dfs_fuse::cli::{self, Invocation};
use dfs_fuse::{caches, daemon, help, helpers, placeholder, remount, restart, unmount};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    dfs_core::version::set_commit(option_env!("DFS_COMMIT"));
    let arguments = Vec::from_iter(std::env::args_os());
    placeholder::run_if_requested(&arguments);
    let result = restart::command(&arguments).unwrap_or_else(|| match cli::parse(arguments)? {
        Invocation::Help => {
            print!("{}", help::text());
            Ok(())
        }
        Invocation::Version => {
            println!("dfs-fuse {}", *dfs_core::VERSION);
            Ok(())
        }
        Invocation::Mount(args) if args.options.remount => remount::run(&args),
        Invocation::Mount(args) if args.options.restarts() => restart::mount(*args),
        Invocation::Mount(args) => daemon::mount(*args),
        Invocation::Unmount(args) => unmount::run(&args),
        Invocation::Caches(remove_after) => caches::run(remove_after),
        Invocation::InstallHelpers => helpers::install(),
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("dfs-fuse: {}", failure.message);
            ExitCode::from(failure.status)
        }
    }
}
