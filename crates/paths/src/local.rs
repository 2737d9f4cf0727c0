//! Local system queries: the caller's identity, user and group names, and holes in files.

use dfs_core::access::Credentials;
use dfs_core::attr::NewMode;
use dfs_core::{Code, errno};
use nix::fcntl::OFlag;
use nix::unistd::{Gid, Group, Uid, User, Whence, lseek};
use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The state of this process (proc(5)).
const STATUS: &str = "/proc/self/status";

/// The credentials for requests. `command` identifies this process to clients that wait for it.
pub fn caller(command: &str) -> dfs_proto::v1::User {
    let host = Some(host()).filter(|host| !host.is_empty()).unwrap_or("unknown host".into());
    dfs_proto::v1::User {
        uid: user(),
        gid: group(),
        groups: nix::unistd::getgroups().unwrap_or_default().iter().map(|g| g.as_raw()).collect(),
        client: format!("dfs {command} ({host}, process {})", std::process::id()),
    }
}

/// The credentials of user `uid`, with the groups that this machine knows for that user, and the
/// supplementary groups of `caller` except root's.
pub(crate) fn as_user(caller: &dfs_proto::v1::User, uid: u32) -> dfs_proto::v1::User {
    let Credentials { gid, mut groups, .. } = dfs_client::account::credentials_of(uid);
    groups.extend(caller.groups.iter().filter(|gid| **gid != 0));
    dfs_proto::v1::User { uid, gid, groups, client: caller.client.clone() }
}

/// The effective user ID.
pub fn user() -> u32 {
    nix::unistd::geteuid().as_raw()
}

/// The effective group ID.
pub fn group() -> u32 {
    nix::unistd::getegid().as_raw()
}

/// Whether this user is the only member of the effective group. Such a group has the name of the
/// user or, if it has none, the same number.
pub(crate) fn has_private_group() -> bool {
    static IS_PRIVATE: LazyLock<bool> = LazyLock::new(|| {
        let name = User::from_uid(Uid::from_raw(user())).ok().flatten().map(|user| user.name);
        let is_own = |other: &String| Some(other) == name.as_ref();
        match Group::from_gid(Gid::from_raw(group())) {
            Ok(Some(group)) => is_own(&group.name) && group.mem.iter().all(is_own),
            Ok(None) => user() == group(),
            Err(_) => false,
        }
    });
    *IS_PRIVATE
}

/// Whether this process is in a group.
pub(crate) fn is_member(gid: u32) -> bool {
    gid == group() || nix::unistd::getgroups().is_ok_and(|all| all.contains(&Gid::from_raw(gid)))
}

/// The primary group of a user, if this machine knows the user.
pub fn primary_group(uid: u32) -> Option<u32> {
    Some(User::from_uid(Uid::from_raw(uid)).ok()??.gid.as_raw())
}

/// Whether this process runs as root, and so can change the owner of files.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// The umask of this process. The umask(2) call reads it only by changing it, which would affect
/// other threads.
static UMASK: LazyLock<u32> = LazyLock::new(|| {
    let status = std::fs::read(STATUS).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    mask.and_then(|mask| u32::from_str_radix(mask.trim(), 8).ok()).unwrap_or(0o022)
});

/// The permissions of a new directory under the umask of this process.
pub fn directory_mode() -> u32 {
    0o777 & !*UMASK
}

/// The mode with which to request a directory as mkdir(1) does; see [`NewMode::pack`].
#[doc(hidden)]
pub fn requested_directory_mode() -> u32 {
    NewMode { mode: 0o777, umask: *UMASK }.pack()
}

/// The mode with which to repeat the creation of a local entry; see [`NewMode::inferred`].
#[doc(hidden)]
pub fn requested_mode(mode: u32) -> u32 {
    NewMode::inferred(mode, *UMASK).pack()
}

/// The directory for large temporary files.
pub fn temporary_dir() -> PathBuf {
    std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).unwrap_or("/var/tmp".into()).into()
}

/// Opens a path of any type with `O_PATH`, for access to its attributes only. Does not follow a
/// symbolic link.
pub fn open_path(path: &Path) -> io::Result<File> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
    OpenOptions::new().read(true).custom_flags(flags.bits()).open(path)
}

/// The host name; empty if there is none.
pub fn host() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    host.trim().to_owned()
}

/// Converts a time in the local zone, given as if it were UTC, to seconds since 1970.
pub(crate) fn from_local_time(seconds: i64) -> i64 {
    let Ok(as_utc) = jiff::Timestamp::from_second(seconds) else { return seconds };
    let civil = jiff::tz::TimeZone::UTC.to_datetime(as_utc);
    jiff::tz::TimeZone::system().to_timestamp(civil).map_or(seconds, jiff::Timestamp::as_second)
}

/// The ID of a user, given by name or number.
pub fn uid_of(typed: &str) -> Result<u32, String> {
    let named = || User::from_name(typed).ok().flatten().map(|user| user.uid.as_raw());
    typed.parse().ok().or_else(named).ok_or_else(|| "this machine has no such user".into())
}

/// The ID of a group, given by name or number.
pub fn gid_of(typed: &str) -> Result<u32, String> {
    let named = || Group::from_name(typed).ok().flatten().map(|group| group.gid.as_raw());
    typed.parse().ok().or_else(named).ok_or_else(|| "this machine has no such group".into())
}

/// Names of users and groups, each looked up once.
#[derive(Default)]
pub struct Names {
    users: HashMap<u32, String>,
    groups: HashMap<u32, String>,
}

impl Names {
    /// The name of a user, or the numeric ID if it has no local name.
    pub fn user(&mut self, uid: u32) -> &str {
        self.users.entry(uid).or_insert_with(|| match User::from_uid(Uid::from_raw(uid)) {
            Ok(Some(user)) => user.name,
            _ => uid.to_string(),
        })
    }

    /// The name of a group, or the numeric ID if it has no local name.
    pub fn group(&mut self, gid: u32) -> &str {
        self.groups.entry(gid).or_insert_with(|| match Group::from_gid(Gid::from_raw(gid)) {
            Ok(Some(group)) => group.name,
            _ => gid.to_string(),
        })
    }
}

/// The start and end of the next data extent at or after `from`, or `None` if only a hole follows.
/// File systems without hole support report the whole file as data.
pub fn next_data(file: &File, from: u64) -> io::Result<Option<(u64, u64)>> {
    let seek = |at: u64, whence| lseek(file, at as i64, whence).map(|at| at as u64);
    match seek(from, Whence::SeekData) {
        Ok(start) => Ok(Some((start, seek(start, Whence::SeekHole)?))),
        // `ENXIO` means that no data follows (lseek(2)).
        Err(error) if errno::code_of(error as i32) == Code::NoDevice => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_names_the_command_and_the_process() {
        let caller = caller("put");
        assert!(caller.client.starts_with("dfs put ("), "{}", caller.client);
        assert!(caller.client.ends_with(&format!("process {})", std::process::id())));
    }

    #[test]
    fn names_of_unknown_users_are_their_numbers() {
        assert_eq!(Names::default().user(0), "root");
        assert_eq!(Names::default().group(4_000_000_000), "4000000000");
    }
}
