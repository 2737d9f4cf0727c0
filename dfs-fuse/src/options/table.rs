//! Every mount option with its effect and its description. The parser, its suggestions, `--help`
//! and the table in `docs/reference/mount-options.md` are derived from [`SECTIONS`].

use super::{CACHE_MIN, METADATA_CACHE_MIN, Options, value};
use dfs_client::config::{RdwrLease, Reads, RetryPolicy};
use dfs_core::limits::{JEOPARDY, LEASE_WAIT_MAX};
use dfs_logs::Format;

/// Applies an option, given the text after its `=`. The error is meant to follow the option.
type Setter = fn(&mut Options, &str) -> Result<(), String>;

/// Options that are described together.
pub(crate) struct Row {
    /// Each is `flag`, `key=word` or `key=PLACEHOLDER`. Only a placeholder has capital letters.
    pub spellings: &'static [(&'static str, Setter)],
    /// Markdown, optionally followed by `Default:` and the default. Links count from the page.
    pub description: &'static str,
}

/// All spellings, in the order of the table.
pub(super) fn spellings() -> impl Iterator<Item = &'static (&'static str, Setter)> {
    SECTIONS.iter().flat_map(|(_, rows)| *rows).flat_map(|row| row.spellings)
}

/// Defines [`SECTIONS`]. The doc comment of a row becomes its description.
macro_rules! sections {
    (|$options:ident, $text:ident| $($heading:literal {
        $($(#[doc = $line:literal])+ $($spelling:literal => $set:expr),+;)+
    })+) => {
        /// The headings of the help, each with its options.
        #[allow(unused_variables, reason = "only options with a placeholder read the text")]
        pub(crate) const SECTIONS: &[(&str, &[Row])] = &[$(($heading, &[$(Row {
            spellings: &[$(($spelling, |$options, $text| { $set; Ok(()) })),+],
            description: concat!($($line),+),
        }),+])),+];
    };
}

// The descriptions state these values.
const _: () = assert!(JEOPARDY.as_secs() == 45 && LEASE_WAIT_MAX.as_secs() == 60);

sections! { |o, text|
    "Cache" {
        /// Cache directory; each mount needs its own.
        /// Default: below `/var/cache/dfs`, for users below `~/.cache/dfs`
        "cache=DIR" => o.cache = Some(value::path(text)?);
        /// Cache limit, at least 64m. Default: a tenth of the disk, at most half of its free space
        "cache_size=SIZE" => o.cache_bytes = Some(value::size(text, CACHE_MIN)?);
        /// Memory for [cached names and attributes](../guide/mount.md#large-trees), at least 4m.
        /// Default: a tenth of the machine's or the cgroup's memory
        "metadata_cache_size=SIZE" => value::size(text, METADATA_CACHE_MIN)?;
        /// The kernel reads large cached files directly: with `ro` all of them, otherwise those of
        /// snapshots and old trees. Only for mounts by root, without `restart`.
        /// Default: snapshots and old trees
        "passthrough=on" => o.passthrough = Some(true),
        "passthrough=off" => o.passthrough = Some(false);
    }
    "Access" {
        /// Read-only or read-write. Default: `rw`
        "ro" => o.read_only = true, "rw" => o.read_only = false;
        /// Allow or deny access by other users.
        /// Default: allowed for root; users need `user_allow_other` in `/etc/fuse.conf`
        "allow_other" => o.allow_other = Some(true), "noallow_other" => o.allow_other = Some(false);
        /// With an `--as` login, the local user of a
        /// [personal mount](../guide/mount.md#personal-mounts). Implies `nodev,nosuid`.
        /// Default: the mounting user; that user's primary group
        "uid=USER" => value::user(text)?, "gid=GROUP" => value::group(text)?;
        /// [Log in](../admin/security.md#logging-in) as `dfs login LINE` does, unless the machine
        /// already has a login.
        "invite=LINE" => o.invitation = Some(value::invitation(text)?);
        /// The source names ZooKeeper servers (`zk1,zk2,zk3:/`), which locate the
        /// [leader](../admin/cluster.md#failover). The mount table shows it as `zookeeper://...`.
        "oracle=zookeeper[/PATH]" => o.oracle = Some(value::zookeeper_path(text)?);
        /// With `krb5`, authenticate with the mounting user's
        /// [Kerberos](../admin/security.md#kerberos) ticket, as `dfs login --krb5` does.
        /// Default: `sys`
        "sec=sys" => o.ticket = false, "sec=krb5" => o.ticket = true;
        /// Authenticate [each user](../admin/security.md#multi-user-mounts) by Kerberos ticket;
        /// users without one map to nobody. Root must mount.
        "multiuser" => o.multiuser = true;
    }
    "Waiting" {
        /// Wait indefinitely for an unreachable server, or fail with `EIO` after the timeout.
        /// Default: `hard`; `soft` is 45 s
        "hard" => o.patience = RetryPolicy::Hard,
        "soft" => o.patience = RetryPolicy::Soft(JEOPARDY),
        "soft=TIME" => o.patience = RetryPolicy::Soft(value::time(text)?);
        /// If the server is unreachable at mount time, return and keep trying until it is
        /// unmounted, or fail within 5 s. While `bg` waits, every access to the mount point fails.
        /// Default: `fg`
        "bg" => o.background = true, "fg" => o.background = false;
        /// [Continue](../guide/mount.md#surviving-a-crash-or-an-upgrade) after a crash or an upgrade
        /// of the daemon. `auto` does so unless `passthrough=on` or `write_back=on` is given.
        /// Default: `restart=auto`; with `-f`, `norestart`
        "restart" => o.restart = Some(true), "norestart" => o.restart = Some(false),
        "restart=auto" => o.restart = None;
        /// Maximum wait for another client's lease before `EBUSY`. Default: 60 s
        "lease_wait=TIME" => o.lease_wait = value::time(text)?;
    }
    "Sharing" {
        /// Other clients see writes after close (close-to-open), or each read sees every write
        /// before it ([sequential consistency](semantics.md#strict-mode)). Default: `close`
        "mode=close" => o.strict = false, "mode=strict" => o.strict = true;
        /// In strict mode, keep writes in memory for up to 5 s; a crash of the mount loses them.
        /// Default: `off`
        "write_back=on" => o.write_back = true, "write_back=off" => o.write_back = false;
        /// Open readers see each new version, or keep the one they opened. Default: `follow`
        "reads=follow" => o.reads = Reads::Follow, "reads=snapshot" => o.reads = Reads::Snapshot;
        /// An `O_RDWR` open takes the write lease if it is free, or waits for it. Default: `try`
        "rdwr_lease=try" => o.rdwr_lease = RdwrLease::Try,
        "rdwr_lease=open" => o.rdwr_lease = RdwrLease::Open;
        /// Opening for reading takes a read lease, which excludes writers. Default: `off`
        "rwlock=on" => o.rwlock = true, "rwlock=off" => o.rwlock = false;
        /// Raise [inotify events](../guide/mount.md#watching-for-changes) for the changes of other
        /// clients. Not with `ro`. Default: off
        "events" => o.events = true;
        /// With `dirsync`, changes of directories are durable when they return; with `sync`, writes
        /// are too. A remount can enable them, but directories then stay synchronous. Default: off
        "sync" => o.flags.sync = true, "async" => o.flags.sync = false,
        "dirsync" => o.flags.dirsync = true;
    }
    "Logs and metrics" {
        /// One of `error`, `warn`, `info`, `debug` and `trace`, or a filter. Default: `info`
        "log=LEVEL" => o.log = value::log_filter(text)?;
        /// The log file. Default: `log/dfs-fuse.log` in the cache directory
        "log_file=PATH" => o.log_file = Some(value::path(text)?);
        /// Plain text, or [one JSON object per line](../admin/monitoring.md#json-logs).
        /// Default: `text`
        "log_format=text" => o.log_format = Format::Text,
        "log_format=json" => o.log_format = Format::Json;
        /// Serve [Prometheus metrics](../admin/monitoring.md#mounts), without authentication. The
        /// mount fails if the port is in use.
        "metrics_listen=HOST:PORT" => o.metrics_listen = Some(value::address(text)?);
    }
    "Generic options" {
        /// Change `ro`, `rw` or the generic options of an existing mount; for other options,
        /// unmount first. `remount,ro` fails while files are being written.
        "remount" => o.remount = true;
        /// As in mount(8). Default: users and `--as` logins get `nodev,nosuid`
        "dev" => o.flags.dev = Some(true), "nodev" => o.flags.dev = Some(false),
        "suid" => o.flags.suid = Some(true), "nosuid" => o.flags.suid = Some(false),
        "exec" => o.flags.exec = Some(true), "noexec" => o.flags.exec = Some(false),
        "noatime" => o.flags.noatime = true;
        /// The kernel checks permissions before it sends a request.
        /// Default: always on, except on personal mounts
        "default_permissions" => {};
        /// Accepted and ignored, like `user`, `x-*` and the other options for mount(8) itself.
        "defaults" => {}, "noauto" => {}, "nofail" => {}, "_netdev" => {};
    }
}
