//! The mount: translates kernel requests into calls of [`dfs_client::vfs::Vfs`] and answers them.
//!
//! Nothing about files is decided here. What this crate owns: the command line of `dfs-fuse` and of
//! the mount(8) and umount(8) helpers ([`cli`]), becoming a daemon ([`daemonize`], [`daemon`], [`ending`]), whose
//! cache is whose ([`registry`], [`holder`], [`caches`]), how mount(8) and umount(8) find us ([`helpers`], [`note`]), the
//! translation ([`driver`], [`attr`]), telling the kernel what to forget ([`notifier`]), ending
//! requests whose caller got a signal ([`waitlist`]), staying awake for the next one
//! ([`busy_poll`]), and answering those who ask how the mount is ([`asked`]).

pub mod asked;
pub mod attr;
pub mod busy_poll;
pub mod caches;
pub mod callers;
pub mod cli;
pub mod daemon;
pub mod daemonize;
pub mod driver;
pub mod ending;
pub mod exit;
pub mod fstab;
pub mod help;
pub mod helpers;
pub mod holder;
pub mod isolated;
pub mod logs;
pub mod mountinfo;
pub mod mounting;
pub mod note;
pub mod notifier;
pub mod options;
pub mod place;
pub mod reach;
pub mod registry;
pub mod remount;
pub mod signals;
pub mod source;
pub mod task_status;
pub mod unmount;
pub mod waitlist;
pub mod watchdog;
