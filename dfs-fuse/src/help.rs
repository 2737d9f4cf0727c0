//! What `dfs-fuse --help` prints.

use dfs_core::limits::{JEOPARDY, LEASE_WAIT_MAX};

/// What does not depend on any setting.
const HEAD: &str = "\
Mount a dfs file system

Usage:
  dfs-fuse SOURCE MOUNTPOINT [-o OPTIONS] [-f]
  mount -t dfs SOURCE MOUNTPOINT [-o OPTIONS]
  umount MOUNTPOINT
  dfs-fuse --caches [--remove DAYS]
  dfs-fuse --install-helpers

SOURCE is HOST[:PORT][/DIR] or unix:/SOCKET[:/DIR]; IPv6 addresses stand in brackets, and a colon may
stand before /DIR. The port is 7440 unless it is given.

Arguments:
  -o, --options OPTIONS  options separated by commas, see below
  -f, --foreground       stay in the foreground and log to stderr
  --caches               list the caches in the default folder that no mount uses; with --remove DAYS
                         remove those unused for so long, but for unsaved work
  --install-helpers      make the links in /sbin by which mount(8) and umount(8) find this program
  -V, --version          print the version
  -h, --help             print this help
";

/// The help text; the defaults in it are taken from where they are set.
pub fn text() -> String {
    format!(
        "\
{HEAD}
Cache:
  cache=DIR              folder of the cache, one for each mount
                         (default: below /var/cache/dfs, for users below ~/.cache/dfs)
  cache_size=SIZE        its size in bytes or as in 20G, at least 64m
                         (default: a tenth of the disk, at most half of what is free)
  passthrough=on|off     let the kernel read large cached files by itself (default: on)

Access:
  ro, rw                 mount read-only or for reading and writing (default: rw)
  allow_other            let other users in (default for root; users need user_allow_other
                         in /etc/fuse.conf)
  noallow_other          do not (default for other users)
  invite=LINE            as `dfs login LINE`, unless this machine has been let in before
  oracle=zookeeper[/PATH]
                         the source names ZooKeeper (zk1,zk2,zk3:/), which knows the server that leads
  sec=krb5               show the server the Kerberos ticket of who mounts, as `dfs login --krb5` does
  multiuser              each user acts by his own Kerberos ticket, and is nobody without one
  dev, suid, exec        as in mount(8) (default for root; users get nodev,nosuid)

Waiting:
  hard                   wait for a lost server as long as it takes (default)
  soft[=TIME]            fail with an error after that time (default: {soft})
  bg                     return at once if the server cannot be reached, and mount as soon as it can
  fg                     fail if it cannot be reached within 5 s (default)
  lease_wait=TIME        longest wait for a file another client writes (default: {wait})

  TIME is in seconds, or as in 30s, 5m or 1h.

Sharing:
  mode=close             a program sees what others have saved, which they do when they close (default)
  mode=strict            each read sees every write before it, on all machines; nothing is cached
  reads=follow           open readers see each new version of a file (default)
  reads=snapshot         open readers keep the version they opened
  rdwr_lease=try         opening read-write takes the write lease if it is free (default)
  rdwr_lease=open        opening read-write waits for the write lease
  rwlock=on|off          opening for reading takes a read lease too (default: off)

Logs:
  log=LEVEL              error, warn, info, debug or trace, or a filter (default: info)
  log_file=PATH          where to (default: log/dfs-fuse.log in the cache folder)

Changing a mount:
  mount -o remount,ro MOUNTPOINT   refuse changes from now on; fails while files are being written
  The options of this list but ro and rw cannot be changed so: unmount first.

Words of mount(8) such as defaults, noauto, nofail, _netdev, user and x-* are accepted.
Exit status as mount(8): 0 done, 1 misused, 2 system error, 4 internal error, 32 mount failed.
",
        soft = JEOPARDY.as_secs(),
        wait = LEASE_WAIT_MAX.as_secs(),
    )
}
