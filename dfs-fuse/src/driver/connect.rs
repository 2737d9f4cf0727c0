//! Negotiates capabilities with the kernel at mount time (PROTOCOL 5.1).

use dfs_client::vfs::Vfs;
use fuser::{InitFlags, KernelConfig};
use std::time::Duration;

/// Maximum size of a read or write request; the largest that Linux allows.
pub(super) const MAX_WRITE: u32 = 1 << 20;
/// Maximum concurrent background requests (read-ahead, asynchronous direct I/O).
const MAX_BACKGROUND: u16 = 128;
/// The seconds after which an unanswered request aborts a mount, since Linux 6.14; 0: never.
const DEFAULT_TIMEOUT: &str = "/proc/sys/fs/fuse/default_request_timeout";
/// The longest timeout that a mount can choose instead. It cannot turn the timeout off.
const TIMEOUT_MAX: Duration = Duration::from_secs(u16::MAX as u64);

/// The capabilities to request, each with the effect of its absence. Deliberately omitted:
/// WRITEBACK_CACHE (the kernel would ignore our sizes), AUTO_INVAL_DATA (it would drop pages after
/// our own commits), EXPLICIT_INVAL_DATA (it would adopt a new size before dropping the old last
/// page, so readers would see zeros; docs/internals/design/kernel.md), NO_OPEN, and flags unknown to fuser.
const WANTED: &[(InitFlags, &str)] = &[
    (InitFlags::FUSE_ASYNC_READ, "reads are slower"),
    (InitFlags::FUSE_ASYNC_DIO, "direct reads and writes are slower"),
    (
        InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
        "files opened with O_APPEND, O_DIRECT or reads=snapshot have no shared mappings",
    ),
    (InitFlags::FUSE_ATOMIC_O_TRUNC, "a crash right after open(O_TRUNC) can leave an empty file"),
    (InitFlags::FUSE_PARALLEL_DIROPS, "lookups in one directory wait for each other"),
    (InitFlags::FUSE_HANDLE_KILLPRIV_V2, "every write asks for an extended attribute"),
    (InitFlags::FUSE_DO_READDIRPLUS, "listings with attributes are slower"),
    (InitFlags::FUSE_READDIRPLUS_AUTO, "listings without attributes are slower"),
    (InitFlags::FUSE_CACHE_SYMLINKS, "symbolic links are slower"),
    (InitFlags::FUSE_POSIX_ACL, "access control lists are checked by the server only"),
    (InitFlags::FUSE_DONT_MASK, "default access control lists do not replace the umask"),
    (InitFlags::FUSE_POSIX_LOCKS, "fcntl locks are local to this machine"),
    (InitFlags::FUSE_FLOCK_LOCKS, "flock locks are local to this machine"),
    (
        InitFlags::FUSE_EXPORT_SUPPORT,
        "open_by_handle_at(2) finds only what the kernel has in memory",
    ),
];

/// Requests all wanted capabilities, and logs each missing one with its effect.
pub fn configure(config: &mut KernelConfig, vfs: &Vfs) {
    if !config.capabilities().contains(InitFlags::FUSE_HAS_EXPIRE_ONLY) {
        vfs.kernel_cannot_expire_names();
    }
    // That capability implies `default_permissions`.
    let is_wanted = |flag| flag != InitFlags::FUSE_POSIX_ACL || !vfs.checks_permissions();
    for (flag, without) in WANTED.iter().filter(|(flag, _)| is_wanted(*flag)) {
        if config.add_capabilities(*flag).is_err() {
            tracing::warn!(?flag, "this kernel lacks a FUSE feature: {without}");
        }
    }
    // A wait for a lock or for the server is an unanswered request.
    let has_timeout = std::fs::read_to_string(DEFAULT_TIMEOUT).is_ok_and(|it| it.trim() != "0");
    if has_timeout && config.set_request_timeout(TIMEOUT_MAX).is_err() {
        tracing::warn!("cannot raise the kernel's timeout: a long wait aborts the mount");
    }
    // Both only fail for values out of the range fuser supports.
    if config.set_max_write(MAX_WRITE).is_err()
        || config.set_max_background(MAX_BACKGROUND).is_err()
    {
        tracing::warn!("cannot set the FUSE request limits");
    }
}
