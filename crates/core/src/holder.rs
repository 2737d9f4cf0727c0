//! What the daemon of a mount says about itself in its cache folder, for helpers, for the next mount and for
//! those who look for unsaved work.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

/// Name of the file, which the daemon keeps locked.
pub const FILE: &str = "dfs-fuse.lock";

/// What a daemon says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holder {
    /// Its process.
    pub pid: u32,
    /// The source, as written.
    pub source: String,
    /// It was started read-only.
    pub read_only: bool,
    /// The options it was started with, as written; `None` if it does not say so.
    pub options: Option<String>,
    /// What it could not save, once it knows that: a line for people.
    pub left: Option<String>,
    /// What it serves: `None` before the mount is made, and from when it saves its last changes.
    pub mountpoint: Option<PathBuf>,
}

impl Holder {
    /// As text: one `key=value` each line; the mount point, which may hold a newline, is the rest.
    pub fn to_bytes(&self) -> Vec<u8> {
        let access = if self.read_only { "ro" } else { "rw" };
        let head = format!("pid={}\nsource={}\naccess={access}\n", self.pid, self.source);
        let mut text = head.into_bytes();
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

    /// What the file says; what cannot be read is left at its default.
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
    fn holder_is_read_as_it_was_written() {
        for mountpoint in [None, Some(PathBuf::from("/mnt/a\npid=3"))] {
            let source = "h:1/a=b".to_owned();
            let options = Some("soft=5,log=a=b".to_owned());
            let left = Some("a=b, /c".to_owned());
            let holder = Holder { pid: 7, source, read_only: true, options, left, mountpoint };
            assert_eq!(Holder::from_bytes(&holder.to_bytes()), holder);
        }
        assert_eq!(Holder::from_bytes(b""), Holder::default());
        assert_eq!(Holder::from_bytes(b"pid=x\nnonsense").pid, 0);
    }
}
