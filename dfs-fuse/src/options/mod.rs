//! The option list of a mount (`-o`).

mod parse;
pub(crate) mod table;
pub(crate) mod value;

use dfs_client::config::{RdwrLease, Reads, RetryPolicy};
use dfs_core::limits::LEASE_WAIT_MAX;
use dfs_tls::Invitation;
use std::path::PathBuf;
use std::time::Duration;

/// Minimum cache size: room for the working set of one program.
pub const CACHE_MIN: u64 = 64 << 20;
/// Minimum size of the metadata cache: room for several pages of a listing.
const METADATA_CACHE_MIN: u64 = 4 << 20;

/// The mount options. `None` means that the default is chosen at mount time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// `cache=DIR`.
    pub cache: Option<PathBuf>,
    /// `cache_size=SIZE` in bytes, at least [`CACHE_MIN`].
    pub cache_bytes: Option<u64>,
    /// `ro` or `rw`.
    pub read_only: bool,
    /// `hard` or `soft[=SECONDS]`.
    pub patience: RetryPolicy,
    /// `bg` or `fg`: whether to wait in the background for an unreachable server.
    pub background: bool,
    /// `invite=LINE`: used if this machine has no certificate for the server yet.
    pub invitation: Option<Invitation>,
    /// `oracle=zookeeper[/PATH]`: the source names ZooKeeper, which identifies the leader.
    pub oracle: Option<String>,
    /// `sec=krb5`: this machine authenticates with a Kerberos ticket.
    pub ticket: bool,
    /// `multiuser`: each user authenticates with an individual ticket.
    pub multiuser: bool,
    /// `mode=close|strict`.
    pub strict: bool,
    /// `write_back=on|off`.
    pub write_back: bool,
    /// `reads=follow|snapshot`.
    pub reads: Reads,
    /// `rdwr_lease=try|open`.
    pub rdwr_lease: RdwrLease,
    /// `rwlock=on|off`.
    pub rwlock: bool,
    /// `events`: raise inotify events for the changes of other clients.
    pub events: bool,
    /// `restart` or `norestart`; see [`restarts`](Self::restarts).
    pub restart: Option<bool>,
    /// `passthrough=on|off`; by default it is limited to snapshots and old trees.
    pub passthrough: Option<bool>,
    /// `lease_wait=SECONDS`.
    pub lease_wait: Duration,
    /// `allow_other` or `noallow_other`.
    pub allow_other: Option<bool>,
    /// `log=LEVEL`, or a filter of `tracing`.
    pub log: String,
    /// `log_file=PATH`.
    pub log_file: Option<PathBuf>,
    /// `log_format=text|json`.
    pub log_format: dfs_logs::Format,
    /// `metrics_listen=HOST:PORT`.
    pub metrics_listen: Option<String>,
    /// `remount`: change an existing mount.
    pub remount: bool,
    /// The flags that only the kernel uses.
    pub flags: KernelFlags,
}

/// Flags of mount(2); `None`: the default of the mounting user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KernelFlags {
    /// `dev` or `nodev`.
    pub dev: Option<bool>,
    /// `suid` or `nosuid`.
    pub suid: Option<bool>,
    /// `exec` or `noexec`.
    pub exec: Option<bool>,
    /// `noatime`.
    pub noatime: bool,
    /// `sync` or `async`.
    pub sync: bool,
    /// `dirsync`.
    pub dirsync: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            cache: None,
            cache_bytes: None,
            read_only: false,
            patience: RetryPolicy::Hard,
            background: false,
            invitation: None,
            ticket: false,
            oracle: None,
            strict: false,
            write_back: false,
            reads: Reads::Follow,
            rdwr_lease: RdwrLease::Try,
            rwlock: false,
            events: false,
            restart: None,
            multiuser: false,
            passthrough: None,
            lease_wait: LEASE_WAIT_MAX,
            allow_other: None,
            log: "info".to_owned(),
            log_file: None,
            log_format: dfs_logs::Format::Text,
            metrics_listen: None,
            remount: false,
            flags: KernelFlags::default(),
        }
    }
}

impl Options {
    /// Whether the mount outlives its daemon. By default it does, unless an option excludes that.
    pub fn restarts(&self) -> bool {
        self.restart.unwrap_or(!self.write_back && self.passthrough != Some(true))
    }

    /// Whether the kernel may read any file directly.
    pub(crate) fn uses_passthrough(&self) -> bool {
        self.passthrough != Some(false) && !self.restarts()
    }

    /// The first option that differs and that a remount cannot change. A remount changes only the
    /// kernel's flags.
    pub fn differs_from(&self, other: &Options) -> Option<&'static str> {
        let others = |o: &Options| o.allow_other.unwrap_or(nix::unistd::geteuid().is_root());
        let same = [
            ("cache", self.cache == other.cache),
            ("cache_size", self.cache_bytes == other.cache_bytes),
            ("hard or soft", self.patience == other.patience),
            ("multiuser", self.multiuser == other.multiuser),
            ("mode", self.strict == other.strict),
            ("write_back", self.write_back == other.write_back),
            ("reads", self.reads == other.reads),
            ("rdwr_lease", self.rdwr_lease == other.rdwr_lease),
            ("rwlock", self.rwlock == other.rwlock),
            ("events", self.events == other.events),
            ("passthrough", self.passthrough.unwrap_or(true) == other.passthrough.unwrap_or(true)),
            ("restart", self.restarts() == other.restarts()),
            ("lease_wait", self.lease_wait == other.lease_wait),
            ("allow_other", others(self) == others(other)),
            ("log", self.log == other.log),
            ("log_file", self.log_file == other.log_file),
            ("log_format", self.log_format == other.log_format),
            ("metrics_listen", self.metrics_listen == other.metrics_listen),
        ];
        same.into_iter().find(|(_, same)| !same).map(|(name, _)| name)
    }
}

/// The value of `key` in an accepted option list. A new field in [`Options`] would break the
/// programs that build it as a literal.
pub(crate) fn last_value<'a>(list: &'a str, key: &str) -> Option<&'a str> {
    list.rsplit(',').find_map(|word| word.trim().strip_prefix(key)?.strip_prefix('='))
}

/// `metadata_cache_size=SIZE` of an accepted option list, in bytes.
pub(crate) fn metadata_cache_bytes(list: &str) -> Option<u64> {
    dfs_core::size::parse(last_value(list, "metadata_cache_size")?)
}

#[cfg(test)]
mod tests;
