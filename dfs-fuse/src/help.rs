//! What `dfs-fuse --help` prints.

use dfs_core::limits::{JEOPARDY, LEASE_WAIT_MAX};

/// The part of the help text that contains no defaults.
const HEAD: &str = "\
Mount a dfs file system

Usage:
  dfs-fuse SOURCE MOUNTPOINT [-o OPTIONS] [-f]
  mount -t dfs SOURCE MOUNTPOINT [-o OPTIONS]
  umount MOUNTPOINT
  dfs-fuse --caches [--remove DAYS]
  dfs-fuse --install-helpers

SOURCE is HOST[:PORT][/DIR] or unix:/SOCKET[:/DIR]; IPv6 addresses go in brackets, and a colon may
precede /DIR. The default port is 7440.

Arguments:
  -o, --options OPTIONS  options separated by commas, see below
  -f, --foreground       stay in the foreground and log to stderr
  --caches               list unused caches in the default directory; with --remove DAYS, remove
                         those unused for that long, unless they may hold unsaved data
  --install-helpers      create the helper links in /sbin for mount(8) and umount(8)
  -V, --version          print the version
  -h, --help             print this help
";

/// The help text; the defaults in it are taken from where they are set.
pub fn text() -> String {
    format!(
        "\
{HEAD}
Cache:
  cache=DIR              cache directory; each mount needs its own
                         (default: below /var/cache/dfs, for users below ~/.cache/dfs)
  cache_size=SIZE        cache size, in bytes or with a suffix such as 20G; at least 64m
                         (default: a tenth of the disk, at most half of the free space)
  passthrough=on|off     let the kernel read large cached files directly; on needs ro to apply to
                         live files (default: only for snapshots and old trees)

Access:
  ro, rw                 mount read-only or for reading and writing (default: rw)
  allow_other            allow access by other users (default for root; users need user_allow_other
                         in /etc/fuse.conf)
  noallow_other          deny access by other users (default for non-root users)
  invite=LINE            enroll as `dfs login LINE` does, unless this machine is already enrolled
  oracle=zookeeper[/PATH]
                         find the leader through the ZooKeeper servers in SOURCE (zk1,zk2,zk3:/)
  sec=krb5               authenticate with your Kerberos ticket, as `dfs login --krb5` does
  multiuser              authenticate each user by Kerberos ticket; users without one map to nobody
  dev, suid, exec        as in mount(8) (default for root; users get nodev,nosuid)

Waiting:
  hard                   wait indefinitely for an unreachable server (default)
  soft[=TIME]            fail with an error after that time (default: {soft})
  bg                     if the server is unreachable, return and keep trying in the background
  fg                     fail if the server is unreachable for 5 s (default)
  lease_wait=TIME        longest wait for another client's write lease (default: {wait})

  TIME is in seconds, or as in 30s, 5m or 1h.

Sharing:
  mode=close             close-to-open consistency: other clients see writes after close (default)
  mode=strict            each read sees every write before it, on all machines
  write_back=on|off      in strict mode, keep writes in memory for up to 5 s (default: off)
  reads=follow           open readers see each new version of a file (default)
  reads=snapshot         open readers keep the version they opened
  rdwr_lease=try         opening read-write takes the write lease if it is free (default)
  rdwr_lease=open        opening read-write waits for the write lease
  dirsync, sync          changes of directories, and with sync also writes, wait until durable
  rwlock=on|off          opening for reading takes a read lease too (default: off)

Logs and metrics:
  log=LEVEL              error, warn, info, debug or trace, or a filter (default: info)
  log_file=PATH          log file (default: log/dfs-fuse.log in the cache directory)
  log_format=text|json   plain text, or one JSON object per line (default: text)
  metrics_listen=ADDR    serve Prometheus metrics at HOST:PORT, without authentication

Changing a mount:
  mount -o remount,ro MOUNTPOINT   refuse changes from now on; fails while files are being written
  Only ro and rw can be changed by a remount; for the other options above, unmount first.

Generic mount(8) options such as defaults, noauto, nofail, _netdev, user and x-* are accepted.
Exit status as in mount(8): 0 success, 1 usage, 2 system error, 4 internal error, 32 mount failed.
",
        soft = JEOPARDY.as_secs(),
        wait = LEASE_WAIT_MAX.as_secs(),
    )
}
