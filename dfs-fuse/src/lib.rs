//! The FUSE mount: translates kernel requests into calls to [`dfs_client::vfs::Vfs`]. All file
//! system policy lives in the client. This crate owns:
//!
//! * the command line of `dfs-fuse` and its mount(8) helpers ([`cli`], [`helpers`], [`utab`]),
//! * the daemon's life cycle ([`daemonize`], [`daemon`], [`shutdown`]),
//! * cache ownership ([`registry`], [`holder`], [`caches`]),
//! * request handling ([`driver`], [`attr`], [`busy_poll`]) and interruption ([`waitlist`]),
//! * invalidation of the kernel's caches ([`notifier`]),
//! * the control socket ([`control`]).

#[macro_use]
mod compat;

pub mod attr;
pub mod busy_poll;
pub mod caches;
pub mod callers;
pub mod cli;
pub mod control;
pub mod daemon;
pub mod daemonize;
pub mod driver;
pub mod exit;
pub mod fstab;
pub mod help;
pub mod helpers;
pub mod holder;
pub mod isolated;
pub mod location;
pub mod logs;
mod metrics;
pub mod mountinfo;
pub mod mounting;
pub mod notifier;
pub mod options;
pub mod reach;
pub mod registry;
pub mod remount;
pub mod shutdown;
pub mod signals;
pub mod source;
pub mod task_status;
pub mod unmount;
pub mod utab;
pub mod waitlist;
pub mod watchdog;

#[doc(hidden)]
pub use compat::modules::*;
