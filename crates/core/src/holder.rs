//! The status file that a mount daemon keeps in its cache directory. Mount helpers, the next mount
//! and the search for unsaved data read it.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

/// Name of the file, which the daemon keeps locked.
pub const FILE: &str = "dfs-fuse.lock";

/// The contents of the status file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holder {
    /// The daemon's process ID.
    pub pid: u32,
    /// The source, as written.
    pub source: String,
    /// It was started read-only.
    pub read_only: bool,
    /// It acts as one user of the server, so a remount keeps `nodev` and `nosuid`.
    pub has_account: bool,
    /// The mount options as written; `None` if not recorded.
    pub options: Option<String>,
    /// A human-readable line about the data that the daemon could not save, once known.
    pub left: Option<String>,
    /// The mount point. `None` before mounting and once the final flush starts.
    pub mountpoint: Option<PathBuf>,
}

impl Holder {
    /// One `key=value` per line. The mount point comes last because it may contain a newline.
    pub fn to_bytes(&self) -> Vec<u8> {
        let access = if self.read_only { "ro" } else { "rw" };
        let head = format!("pid={}\nsource={}\naccess={access}\n", self.pid, self.source);
        let mut text = head.into_bytes();
        if self.has_account {
            text.extend_from_slice(b"account=yes\n");
        }
        for (key, value) in [("options", &self.options), ("left", &self.left)] {
            if let Some(value) = value.as_ref().filter(|value| !value.contains('\n')) {
                text.extend_from_slice(format!("{key}={value}\n").as_bytes());
            }
        }
        if let Some(mountpoint) = &self.mountpoint {
            text.extend_from_slice(b"mountpoint=");
            text.extend_from_slice(mountpoint.as_os_str().as_bytes());
        }
        text
    }

    /// Parses the file. Unreadable fields keep their defaults.
    pub fn from_bytes(mut text: &[u8]) -> Holder {
        let mut holder = Holder::default();
        while !text.is_empty() {
            if let Some(rest) = text.strip_prefix(b"mountpoint=") {
                holder.mountpoint = Some(OsString::from_vec(rest.to_vec()).into());
                break;
            }
            let end = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
            let line = String::from_utf8_lossy(&text[..end]);
            text = text.get(end + 1..).unwrap_or_default();
            match line.split_once('=') {
                Some(("pid", value)) => holder.pid = value.parse().unwrap_or_default(),
                Some(("source", value)) => holder.source = value.to_owned(),
                Some(("access", value)) => holder.read_only = value == "ro",
                Some(("account", value)) => holder.has_account = value == "yes",
                Some(("options", value)) => holder.options = Some(value.to_owned()),
                Some(("left", value)) => holder.left = Some(value.to_owned()),
                _ => {}
            }
        }
        holder
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_file_round_trips() {
        for mountpoint in [None, Some(PathBuf::from("/mnt/a\npid=3"))] {
            let source = "h:1/a=b".to_owned();
            let options = Some("soft=5,log=a=b".to_owned());
            let left = Some("a=b, /c".to_owned());
            let (read_only, has_account) = (true, mountpoint.is_some());
            let holder =
                Holder { pid: 7, source, read_only, has_account, options, left, mountpoint };
            assert_eq!(Holder::from_bytes(&holder.to_bytes()), holder);
        }
        assert_eq!(Holder::from_bytes(b""), Holder::default());
        assert_eq!(Holder::from_bytes(b"pid=x\nnonsense").pid, 0);
    }
}
