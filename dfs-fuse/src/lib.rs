//! The FUSE mount: translates kernel requests into calls to [`dfs_client::vfs::Vfs`]. All file
//! system policy lives in the client. This crate owns:
//!
//! * the command line of `dfs-fuse` and its mount(8) helpers ([`cli`], [`helpers`], [`utab`]),
//! * the daemon's life cycle ([`daemonize`], [`daemon`], [`shutdown`]),
//! * cache ownership ([`registry`], [`holder`], [`caches`]),
//! * request handling ([`driver`], [`attr`], [`busy_poll`]) and interruption ([`waitlist`]),
//! * invalidation of the kernel's caches ([`notifier`]),
//! * the control socket ([`control`]),
//! * mounts that outlive their daemon ([`restart`]).

#[macro_use]
mod compat;

pub mod attr;
mod cache;
mod command;
pub mod driver;
mod events;
pub mod exit;
pub mod fstab;
mod lifecycle;
pub mod logs;
mod metrics;
mod mount;
pub mod notifier;
pub mod options;
mod process;
mod requests;
pub mod restart;

pub use cache::{caches, holder, location, registry};
pub use command::{cli, help, source};
pub use lifecycle::{control, daemon, daemonize, reach, shutdown, signals, watchdog};
pub use mount::{helpers, mounting, placeholder, remount, unmount, utab};
pub use process::{isolated, mountinfo, task_status};
pub use requests::{busy_poll, callers, waitlist};

#[doc(hidden)]
pub use compat::modules::*;
